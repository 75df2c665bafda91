//! How a failed command ends: the text that it prints, and its exit code.

pub use rswarm_deploy::failure::{ExitStatus, Failure, IntoMessage, failure_from_status};

use rswarm_deploy::failure::describe_error;

/// An exit code that is itself the command's result, such as a remote process's exit code or a yes/no result.
/// No error message is printed.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("exit code {0}")]
pub struct SilentExit(pub u8);

/// The printed form of an error: the whole chain on one line, then the advice.
pub fn format_error(error: &anyhow::Error) -> String {
    format!("Error: {}", describe_error(error))
}

/// The exit code of an error.
pub fn exit_code(error: &anyhow::Error) -> u8 {
    if let Some(SilentExit(code)) = error.downcast_ref() {
        return *code;
    }
    let exit = error
        .chain()
        .find_map(|cause| cause.downcast_ref::<Failure>())
        .map_or(ExitStatus::Failed, |failure| failure.exit_status);
    exit as u8
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::Context;
    use expect_test::expect;

    #[test]
    fn an_error_and_its_help_are_on_separate_lines() {
        let status =
            tonic::Status::already_exists("a service named `web` exists\nhelp: choose another --name");
        let error =
            Err::<(), _>(failure_from_status(&status)).context("cannot create `web`").expect_err("it is one");
        expect![[r"
            Error: cannot create `web`: a service named `web` exists
              help: choose another --name
        "]]
        .assert_eq(&format_error(&error));
        assert_eq!(exit_code(&error), 1);
    }

    #[test]
    fn the_exit_code_survives_context() {
        let error = Err::<(), _>(Failure::new(ExitStatus::NotConverged, "no"))
            .context("more")
            .expect_err("it is one");
        assert_eq!(exit_code(&error), 3);
    }
}
