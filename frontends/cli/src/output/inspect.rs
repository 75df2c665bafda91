//! The output of `inspect`: a list in JSON, or each object in the template of `--format`.

use super::template::{Template, expand_escapes};
use super::value::{Struct, Value};
use anyhow::Result;
use rswarm_proto::headers::Age;

/// Adds a field with the age of the response, if stale reads are allowed.
pub fn with_response_age(object: Value, age: Option<Age>) -> Value {
    let (Value::Struct(object), Some(Age { index, staleness })) = (object.clone(), age) else {
        return object;
    };
    let staleness = staleness
        .map_or(Value::Nil, |staleness| Value::Int(i64::try_from(staleness.as_millis()).unwrap_or(i64::MAX)));
    let stale = Struct::new("staleness").with("Index", index).with("UnheardMs", staleness);
    object.with("Stale", stale).into()
}

/// Formats the objects as pretty-printed JSON, or renders each with the template.
///
/// # Errors
/// If the format is not a template, or refers to a field that does not exist.
pub fn print(objects: &[Value], format: Option<&str>) -> Result<String> {
    match format {
        None | Some("") => Ok(Value::List(objects.to_vec()).to_json_pretty() + "\n"),
        Some("json") => Ok(objects.iter().map(|object| object.to_json() + "\n").collect()),
        Some(format) => {
            let template = Template::parse(&expand_escapes(format))?;
            let filled: Result<Vec<String>, _> =
                objects.iter().map(|object| template.render(object)).collect();
            Ok(filled?.into_iter().map(|line| line + "\n").collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_are_written_in_texts_and_in_actions() {
        let object = Struct::new("object").with("A", vec!["a", "b"]).with("B", "b");
        for (format, expected) in [
            (r#"{{.B}}{{"\n"}}{{.B}}"#, "b\nb\n"),
            (r#"{{printf "%s\n" .B}}"#, "b\n\n"),
            (r#"{{join .A "\n"}}"#, "a\nb\n"),
            (r"{{.B}}\t{{.B}}\n", "b\tb\n\n"),
        ] {
            assert_eq!(print(&[object.clone().into()], Some(format)).expect(format), expected, "{format}");
        }
    }
}
