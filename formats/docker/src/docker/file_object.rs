//! Renders secrets and configs in Docker's JSON.

use super::Keys as _;
use super::value::{Struct, Value};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rswarm_control::model::{FileObject, FileObjectVersion};

/// A secret or config, as `inspect` shows it. `bytes` is a config's current data; a secret's data is never shown.
pub fn render_file_object(file_object: &FileObject, bytes: Option<&[u8]>) -> Value {
    let template = file_object.template.then(|| Struct::new("Driver").with("Name", "golang"));
    let spec = Struct::new("Spec")
        .with("Name", &file_object.name)
        .with("Labels", &file_object.labels)
        .with_nonempty("Data", bytes.map(|bytes| BASE64_STANDARD.encode(bytes)))
        .with_nonempty("Templating", template);
    let version = |(number, version): (&u64, &FileObjectVersion)| {
        version.add_to(Struct::new("ContentVersion").with("Number", *number))
    };
    super::base_object("Content", file_object.id, &file_object.meta)
        .with("Spec", spec)
        .with("Versions", file_object.versions.iter().map(version).collect::<Vec<_>>())
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::model::{FileObjectKind, Meta};
    use rswarm_control::{FileObjectId, PayloadId, Timestamp};

    #[test]
    fn a_config_shows_its_bytes_and_a_secret_does_not() {
        let at = Timestamp(1_795_216_027_000);
        let version = FileObjectVersion {
            payload: PayloadId(2),
            size: 10,
            created_at: at,
            rejected: false,
            rotated: false,
        };
        let config = FileObject {
            id: FileObjectId(1),
            meta: Meta { number: 1, version: 7, created_at: at, updated_at: at },
            kind: FileObjectKind::Config,
            name: "app_conf".into(),
            labels: Default::default(),
            template: false,
            versions: [(3, version)].into(),
            declaration: None,
        };
        let begin = r#"{"ID":"0000000000001","Version":{"Index":7},"CreatedAt":"2026-11-20T23:07:07Z","UpdatedAt":"2026-11-20T23:07:07Z","Spec":{"Name":"app_conf","Labels":{}"#;
        let end = r#"},"Versions":[{"Number":3,"Size":10,"CreatedAt":"2026-11-20T23:07:07Z"}]}"#;
        let rendered = render_file_object(&config, Some(b"listen 80\n")).to_json();
        assert_eq!(rendered, format!(r#"{begin},"Data":"bGlzdGVuIDgwCg=="{end}"#));
        assert_eq!(render_file_object(&config, None).to_json(), format!("{begin}{end}"));
    }
}
