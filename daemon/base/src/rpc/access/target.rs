//! Identifies the object that a denied call targeted, for the audit log, by decoding the first bytes of the request.

use prost::Message as _;
use rswarm_control::ServiceId;
use rswarm_control::model::{DEFAULT_NAMESPACE, is_namespace_name, qualify};
use rswarm_control::rules::access::{Action, Caller};
use rswarm_proto::names::{Field, Layout, METHODS, first_name};
use rswarm_proto::v1::enter_open::StreamKind;
use rswarm_proto::v1::{EnterInput, enter_input};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The maximum number of request bytes that are captured to identify the target object.
const BYTES_MAX: usize = 4096;
/// The compression flag and the length that precede each gRPC message.
const PREFIX_BYTES: usize = 5;
/// The RPC methods whose first field names a namespaced object, but is not rewritten by the `scoped_names` layer.
const UNTRANSLATED_NAME_METHODS: [&str; 3] = ["CreateToken", "RemoveToken", "StopContainer"];
/// The RPC methods whose first field is a name that never has a namespace prefix.
const UNQUALIFIED_NAME_METHODS: [&str; 10] = [
    "AddUser",
    "ResetUser",
    "RemoveUser",
    "UpdateNode",
    "RemoveNode",
    "PullImage",
    "PushImage",
    "TagImage",
    "SaveImages",
    "RemoveImage",
];

/// A call's gRPC path and the first bytes of its request, from which the target object is identified.
pub(super) struct Target {
    pub(super) path: String,
    bytes: Mutex<Vec<u8>>,
}

impl Target {
    pub(super) fn new(path: &str) -> Self {
        Self { path: path.to_owned(), bytes: Mutex::default() }
    }

    pub(super) fn append(&self, data: &[u8]) {
        let mut bytes = self.bytes();
        let count = data.len().min(BYTES_MAX - bytes.len());
        bytes.extend_from_slice(&data[..count]);
    }

    /// Whether reading more of the request body could help to identify the target object.
    pub(super) fn needs_more(&self) -> bool {
        let bytes = self.bytes();
        !self.layout().is_empty() && bytes.len() < BYTES_MAX && !first_message(&bytes).1
    }

    /// Returns the action to audit for a copy or port-forward stream, and `None` for exec, attach and all other calls.
    pub(super) fn stream_action(&self) -> Option<Action> {
        if self.method() != "Enter" {
            return None;
        }
        let input = EnterInput::decode(first_message(&self.bytes()).0).ok()?;
        let enter_input::What::Open(open) = input.what? else { return None };
        match open.stream_kind? {
            StreamKind::Copy(_) => Some(Action::CopyFiles),
            StreamKind::Forward(_) => Some(Action::PortForward),
            StreamKind::Exec(_) | StreamKind::Attach(_) => None,
        }
    }

    /// Returns the target object's namespace and qualified name. Each is empty if it is unknown.
    pub(super) fn locate(&self, caller: &Caller) -> (String, String) {
        let bytes = self.bytes();
        let scope = caller.scope.as_deref().unwrap_or_default();
        let name = first_name(first_message(&bytes).0, self.layout()).unwrap_or_default();
        let namespace = match name.split_once('/') {
            _ if name.is_empty() || UNQUALIFIED_NAME_METHODS.contains(&self.method()) => scope,
            Some((namespace, _)) if is_namespace_name(namespace) => namespace,
            None if !scope.is_empty() => return (scope.to_owned(), qualify(scope, name)),
            // An ID can belong to any namespace. The leader looks it up when it stores the record.
            None if name.parse::<ServiceId>().is_ok() => "",
            // Assume the default namespace only if the caller can see it. Otherwise the bare name is probably the ID of
            // an object in another namespace.
            None if caller.sees_namespace(DEFAULT_NAMESPACE) => DEFAULT_NAMESPACE,
            _ => scope,
        };
        (namespace.to_owned(), name.to_owned())
    }

    fn layout(&self) -> Layout {
        match self.method() {
            method
                if UNTRANSLATED_NAME_METHODS.contains(&method)
                    || UNQUALIFIED_NAME_METHODS.contains(&method) =>
            {
                &[(1, Field::Name)]
            }
            // The only names in a build request are those of secrets, which are not the call's target.
            "Build" => &[],
            _ => METHODS.iter().find(|it| it.path == self.path).map(|it| it.request).unwrap_or_default(),
        }
    }

    fn method(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }

    fn bytes(&self) -> MutexGuard<'_, Vec<u8>> {
        self.bytes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the bytes of the first gRPC message received so far, and whether that message is complete.
fn first_message(bytes: &[u8]) -> (&[u8], bool) {
    let Some((&[_, length @ ..], rest)) = bytes.split_first_chunk::<PREFIX_BYTES>() else {
        return (&[], false);
    };
    rest.get(..u32::from_be_bytes(length) as usize).map_or((rest, false), |message| (message, true))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::model::AccessRole;
    use rswarm_proto::v1 as pb;

    fn enter(task: &str, kind: StreamKind) -> Target {
        let open = pb::EnterOpen { task: task.into(), stream_kind: Some(kind) };
        let message = EnterInput { what: Some(enter_input::What::Open(open)) }.encode_to_vec();
        let target = Target::new("/rswarm.v1.Tasks/Enter");
        for part in [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), &message] {
            assert!(target.needs_more());
            target.append(part);
        }
        assert!(!target.needs_more());
        target
    }

    #[test]
    fn a_denial_belongs_to_the_namespace_of_its_object_even_in_a_large_request() {
        let mut caller = Caller::user("bob", AccessRole::Viewer, "blog");
        caller.scope = Some("blog".into());
        let exec = pb::ExecStream { args: vec!["x".repeat(2 * BYTES_MAX)], ..Default::default() };
        for (name, namespace, object) in
            [("web", "blog", "blog/web"), ("shop/web", "shop", "shop/web"), ("", "blog", "")]
        {
            let found = enter(name, StreamKind::Exec(exec.clone())).locate(&caller);
            assert_eq!(found, (namespace.into(), object.into()));
        }
    }

    #[test]
    fn a_copy_is_not_an_exec() {
        assert_eq!(
            enter("web", StreamKind::Copy(Default::default())).stream_action(),
            Some(Action::CopyFiles)
        );
    }
}
