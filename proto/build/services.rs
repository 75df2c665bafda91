//! Generates a client and a server module for each gRPC service, on the runtime in `src/rpc/`. The names follow those
//! of tonic's generator.

use heck::ToSnakeCase;
use prost_build::{Comments, Method, Service, ServiceGenerator};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Generator {
    /// The requests and responses of each package.
    messages: BTreeMap<String, BTreeSet<String>>,
}

impl ServiceGenerator for Generator {
    fn generate(&mut self, mut service: Service, code: &mut String) {
        for method in &mut service.methods {
            method.name = crate::renames::member_name(&method.name).to_owned();
        }
        code.push_str(&client_module(&service));
        code.push_str(&server_module(&service));

        let messages = self.messages.entry(service.package).or_default();
        for method in service.methods {
            messages.extend([method.input_type, method.output_type]);
        }
    }

    fn finalize_package(&mut self, package: &str, code: &mut String) {
        for message in self.messages.remove(package).unwrap_or_default() {
            code.push_str(&format!("crate::rpc::messages!({message});\n"));
        }
    }
}

fn client_module(service: &Service) -> String {
    let name = &service.name;
    let module = name.to_snake_case();
    let docs = docs(&service.comments);
    let methods: String = service.methods.iter().map(|method| client_method(service, method)).collect();
    format!(
        "pub mod {module}_client {{
            {docs}
            #[derive(Clone, Debug)]
            pub struct {name}Client(crate::rpc::Channel);

            impl {name}Client {{
                pub fn new(transport: impl crate::rpc::Transport) -> Self {{
                    Self(crate::rpc::Channel::new(transport))
                }}

                /// Accepts messages of up to this size, instead of 4 MiB.
                #[must_use]
                pub fn max_decoding_message_size(mut self, bytes: usize) -> Self {{
                    self.0.set_decoding_limit(bytes);
                    self
                }}

                /// Fails a call instead of sending a larger message.
                #[must_use]
                pub fn max_encoding_message_size(mut self, bytes: usize) -> Self {{
                    self.0.set_encoding_limit(bytes);
                    self
                }}
                {methods}
            }}
        }}\n"
    )
}

fn client_method(service: &Service, method: &Method) -> String {
    let Method { name, input_type, output_type, .. } = method;
    let docs = docs(&method.comments);
    let path = path(service, method);
    let (request, conversion) = if method.client_streaming {
        (format!("tonic::IntoStreamingRequest<Message = super::{input_type}>"), "into_streaming_request")
    } else {
        (format!("tonic::IntoRequest<super::{input_type}>"), "into_request")
    };
    let (kind, pending) = match (method.client_streaming, method.server_streaming) {
        (false, false) => ("unary", "PendingResponse"),
        (true, false) => ("client_streaming", "PendingResponse"),
        (false, true) => ("server_streaming", "PendingStream"),
        (true, true) => ("streaming", "PendingStream"),
    };
    format!(
        "{docs}
        pub fn {name}(&mut self, request: impl {request}) -> crate::rpc::{pending}<super::{output_type}> {{
            self.0.{kind}({path:?}, request.{conversion}())
        }}\n"
    )
}

fn server_module(service: &Service) -> String {
    let Service { name, package, proto_name, .. } = service;
    let module = name.to_snake_case();
    let docs = docs(&service.comments);
    let methods: String = service.methods.iter().map(handler_method).collect();
    let arms: String = service.methods.iter().map(|method| dispatch_arm(service, method)).collect();
    format!(
        "pub mod {module}_server {{
            use crate::rpc::{{Call, ResponseFuture, Service}};
            use std::sync::Arc;

            /// The service's full name.
            pub const NAME: &str = \"{package}.{proto_name}\";

            {docs}
            #[tonic::async_trait]
            pub trait {name}: Send + Sync + 'static {{
                {methods}
            }}

            /// The service that passes all calls to `handler`.
            pub fn service(handler: impl {name}) -> Service {{
                let handler = Arc::new(handler);
                Service::new(NAME, move |call| dispatch(handler.clone(), call))
            }}

            /// Passes a call to the method of `handler` that it names.
            pub fn dispatch(handler: Arc<dyn {name}>, call: Call) -> ResponseFuture {{
                match call.path() {{
                    {arms}
                    _ => call.reject(tonic::Status::unimplemented(\"\")),
                }}
            }}
        }}\n"
    )
}

fn handler_method(method: &Method) -> String {
    let name = &method.name;
    let docs = docs(&method.comments);
    let mut request = format!("super::{}", method.input_type);
    if method.client_streaming {
        request = format!("tonic::Streaming<{request}>");
    }
    let mut response = format!("super::{}", method.output_type);
    if method.server_streaming {
        response = format!("crate::rpc::Stream<{response}>");
    }
    format!(
        "{docs}
        async fn {name}(&self, request: tonic::Request<{request}>)
            -> Result<tonic::Response<{response}>, tonic::Status>;\n"
    )
}

fn dispatch_arm(service: &Service, method: &Method) -> String {
    let name = &method.name;
    let path = path(service, method);
    let serve = if method.client_streaming { "with_stream" } else { "with_message" };
    format!("{path:?} => call.{serve}(handler, |handler, request| handler.{name}(request)),\n")
}

fn path(service: &Service, method: &Method) -> String {
    format!("/{}.{}/{}", service.package, service.proto_name, method.proto_name)
}

fn docs(comments: &Comments) -> String {
    let mut docs = String::new();
    comments.append_with_indent(0, &mut docs);
    docs
}
