//! Parses secrets and configs from Docker's JSON.

use crate::docker::fields::Fields;
use crate::draft::FileObjectDraft;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rswarm_control::model::{FileObjectKind, RedactedBytes};

pub(super) fn parse_file_object_draft(from: &mut Fields, kind: FileObjectKind) -> FileObjectDraft {
    // Replace the Base64 decoder's error, which would leak part of the secret.
    let decoded = |text: &str| BASE64_STANDARD.decode(text).map_err(|_| "invalid Base64");
    let template = from.object("Templating", |from| from.parse_with("Name", check_template_driver));
    FileObjectDraft {
        kind,
        name: from.text("Name").unwrap_or_default(),
        labels: from.string_map("Labels"),
        template: template.is_some(),
        bytes: RedactedBytes(from.parse_with("Data", decoded).unwrap_or_default().into()),
    }
}

fn check_template_driver(name: &str) -> Result<(), String> {
    match name {
        "golang" => Ok(()),
        _ => Err(format!("template driver `{name}` is not supported; use golang")),
    }
}

#[cfg(test)]
mod tests {
    use crate::docker::read;
    use rswarm_control::model::FileObjectKind;
    use serde_json::json;

    #[test]
    fn requests_of_dockers_command_line_are_read() {
        let json = json!({ "Name": "app_conf", "Labels": { "a": "b" }, "Data": "bGlzdGVuIDgwCg==",
                           "Templating": { "Name": "golang", "Options": null } });
        let (draft, notes) = read::parse_file_object(&json, FileObjectKind::Config).expect("it is a config");
        assert_eq!((draft.name.as_str(), &*draft.bytes.0), ("app_conf", &b"listen 80\n"[..]));
        assert!(draft.template && draft.labels["a"] == "b" && notes.is_empty());
    }

    #[test]
    fn a_rejection_does_not_quote_the_bytes() {
        let json = json!({ "Name": "key", "Data": "hunter2!", "Driver": { "Name": "vault" } });
        let rejected =
            read::parse_file_object(&json, FileObjectKind::Secret).expect_err("it is wrong").to_string();
        assert!(rejected.contains("Data: invalid Base64"), "{rejected}");
        assert!(
            rejected.contains("Driver: not supported by rswarm") && !rejected.contains("hunter2"),
            "{rejected}"
        );
    }
}
