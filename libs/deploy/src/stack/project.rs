//! Finds a project's name and Compose files, following Docker Compose's rules.

use crate::Failure;
use rswarm_control::model::QualifiedName;
use rswarm_control::util::spelling::{sanitize_for_display, typo_hint};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The values of variables, by name.
pub type Variables = BTreeMap<String, String>;

/// The Compose file names, in order of preference.
pub(crate) const COMPOSE_FILE_NAMES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/// The names of the override file, which is merged into the Compose file.
const OVERRIDE_FILE_NAMES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

/// Finds a project's Compose files: those listed in `COMPOSE_FILE`, or else those in `directory` or its closest
/// ancestor with a Compose file.
pub fn find_compose_files(variables: &Variables, directory: &Path) -> Result<Vec<PathBuf>, Failure> {
    if let Some(list) = non_empty_variable(variables, "COMPOSE_FILE") {
        let separator = non_empty_variable(variables, "COMPOSE_PATH_SEPARATOR").unwrap_or(":");
        let names = list.split(separator).filter(|name| !name.is_empty());
        return Ok(names.map(|name| directory.join(name)).collect());
    }
    for directory in directory.ancestors() {
        let first =
            |names: &[&str]| names.iter().map(|name| directory.join(name)).find(|path| path.is_file());
        if let Some(file) = first(&COMPOSE_FILE_NAMES) {
            return Ok(std::iter::once(file).chain(first(&OVERRIDE_FILE_NAMES)).collect());
        }
    }
    let message =
        format!("no {} found in {} or any parent directory", COMPOSE_FILE_NAMES[0], directory.display());
    Err(Failure::general(message)
        .with_help("specify the file with `rswarm up -f FILE` or `rswarm stack deploy -c FILE STACK`"))
}

/// The value of a variable, if it is not empty.
pub fn non_empty_variable<'a>(variables: &'a Variables, name: &str) -> Option<&'a str> {
    variables.get(name).map(String::as_str).filter(|value| !value.is_empty())
}

/// The name that Compose derives from the name of a directory; may be empty.
pub fn normalize_name(name: &str) -> String {
    let is_plain = |c: &char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '_');
    let name: String = name.to_lowercase().chars().filter(is_plain).collect();
    name.trim_start_matches(['-', '_']).to_owned()
}

/// Validates a user-provided project name.
pub fn validate_name(name: &str) -> Result<&str, Failure> {
    reject_namespace_prefix(name)?;
    let normal = normalize_name(name);
    if !name.is_empty() && normal == name {
        return Ok(name);
    }
    let message = format!(
        "invalid project name `{}`: it must contain only lowercase letters, digits, `-` and `_`, and start with \
         a letter or digit",
        sanitize_for_display(name)
    );
    let failure = Failure::usage_error(message);
    Err(if normal.is_empty() { failure } else { failure.with_help(format!("try `{normal}`")) })
}

/// Rejects a namespace-qualified project name such as `shop/app`, because the names of labels, images and uploads
/// derive from it.
pub fn reject_namespace_prefix(name: &str) -> Result<(), Failure> {
    let QualifiedName { namespace, local } = QualifiedName::parse(name);
    if local == name {
        return Ok(());
    }
    let failure = Failure::usage_error(format!(
        "invalid project name `{}`: it cannot contain `/`",
        sanitize_for_display(name)
    ));
    Err(failure
        .with_help(format!("use the name `{}` with --namespace {namespace}", sanitize_for_display(local))))
}

/// The error for a service that is not among the project's `services`. Both `name` and `services` include the project
/// prefix.
pub fn no_such_service<'a>(
    project: &str,
    name: &'a str,
    services: impl Iterator<Item = &'a String>,
) -> Failure {
    let prefix = format!("{project}_");
    let short = |name: &'a str| name.strip_prefix(&prefix).unwrap_or(name);
    let hint = typo_hint(short(name), services.map(|name| short(name)));
    Failure::general(format!(
        "the project `{project}` has no service `{}`{hint}",
        sanitize_for_display(short(name))
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_directory_gives_its_project_a_plain_name() {
        for (directory, name) in
            [("shop", "shop"), ("My Shop.v2", "myshopv2"), ("_-a_b-", "a_b-"), ("Läden", "lden"), ("…", "")]
        {
            assert_eq!(normalize_name(directory), name);
        }
        assert_eq!(validate_name("shop-2").ok(), Some("shop-2"));
        let error =
            crate::failure::describe_error(&validate_name("My Shop").expect_err("a capital letter").into());
        assert!(error.contains("try `myshop`"), "{error}");
        assert!(validate_name("").is_err());
    }

    #[test]
    fn the_nearest_directory_with_a_compose_file_is_used() {
        let directory = tempfile::tempdir().expect("a directory");
        let top = directory.path();
        let below = directory.path().join("a/b");
        fs::create_dir_all(&below).expect("a directory");
        for name in ["docker-compose.yml", "compose.yml", "docker-compose.override.yml"] {
            fs::write(top.join(name), "").expect("a file");
        }
        let found = |variables: &Variables| find_compose_files(variables, &below).expect("there are some");
        let expected = [top.join("compose.yml"), top.join("docker-compose.override.yml")];
        assert_eq!(found(&Variables::new()), expected);
        fs::write(below.join("compose.yaml"), "").expect("a file");
        assert_eq!(found(&Variables::new()), [below.join("compose.yaml")]);
        let named = Variables::from([("COMPOSE_FILE".to_owned(), "x.yaml:../y.yaml".to_owned())]);
        assert_eq!(found(&named), [below.join("x.yaml"), below.join("../y.yaml")]);
    }
}
