//! Lets boolean flags accept an explicit value, as Docker's do: `--detach=false`.

use clap::builder::TypedValueParser;
use clap::{Arg, ArgAction, Command, value_parser};
use std::ffi::OsString;

/// Lets every boolean flag take an optional `=BOOL`. A bare flag still means true. Subcommands that `args` do not name
/// are skipped, because changing them all takes longer than parsing.
pub fn with_optional_bool_values(root: Command, args: &[OsString]) -> Command {
    root.mut_args(with_optional_bool_value).mut_subcommands(|command| {
        if is_named(&command, args) { with_optional_bool_values(command, args) } else { command }
    })
}

fn is_named(command: &Command, args: &[OsString]) -> bool {
    let mut names = command.get_all_aliases().chain([command.get_name()]);
    names.any(|name| args.iter().any(|word| word == name))
}

fn with_optional_bool_value(arg: Arg) -> Arg {
    let is_bool = arg.get_value_parser().type_id() == value_parser!(bool).type_id();
    if !matches!(arg.get_action(), ArgAction::SetTrue) {
        return if is_bool { arg.value_parser(bool_parser()) } else { arg };
    }
    let id = arg.get_id().clone();
    arg.action(ArgAction::Set)
        .num_args(0..=1)
        .require_equals(true)
        .default_missing_value("true")
        .default_value("false")
        .value_parser(bool_parser())
        // As in Docker, the last occurrence of a repeated flag wins.
        .overrides_with(id)
}

/// The boolean values that Docker's flags accept.
fn bool_parser() -> impl TypedValueParser<Value = bool> {
    |text: &str| match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err("expected true or false"),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use std::ffi::OsString;

    #[derive(Debug, Parser)]
    struct Args {
        #[arg(short, long)]
        detach: bool,
        #[arg(short, long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
        tty: Option<bool>,
        #[arg(short, long)]
        interactive: bool,
        image: Option<String>,
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<String>,
    }

    fn parsed(args: &str) -> Result<Args, clap::Error> {
        crate::parser::parse(std::iter::once("x").chain(args.split(' ')).map(OsString::from))
    }

    #[test]
    fn a_flag_has_a_value_only_after_an_equals_sign() {
        let detach = |args: &str| parsed(args).expect(args).detach;
        for args in ["-d", "--detach", "--detach=true", "-d=1", "--detach true", "--detach=false --detach"] {
            assert!(detach(args), "{args}");
        }
        for args in ["a", "--detach=false", "--detach=0", "-d=F", "-d --detach=False", "a b --detach"] {
            assert!(!detach(args), "{args}");
        }
        let both = parsed("-it a b --detach=maybe").expect("what follows a word belongs to it");
        assert!(
            both.interactive
                && both.tty == Some(true)
                && both.words == ["b", "--detach=maybe"]
                && both.image.is_some(),
            "{both:?}"
        );
        assert_eq!(parsed("--tty=0").expect("a value").tty, Some(false));
    }

    #[test]
    fn errors_and_help_show_a_flag_without_its_value() {
        let error = parsed("--detach=maybe").expect_err("it is neither").to_string();
        assert!(error.contains("expected true or false"), "{error}");
        for args in ["--help", "--detach --help"] {
            let help = parsed(args).expect_err("help").to_string();
            assert!(help.contains("-d, --detach") && !help.contains("--detach["), "{help}");
        }
    }
}
