//! Plans a RUN instruction. Variables in the command are left to the shell.

use super::state::State;
use super::{Sources, mount};
use crate::parse::{CommandLine, Heredoc, RunCommand};
use crate::{Mount, Run};

/// Returns the history entry and the operation.
pub fn plan(state: &State, command: &RunCommand, sources: &Sources) -> Result<(String, Run), String> {
    let budget = &state.build.budget;
    let mut mounts = mount::plan(state, &command.mounts, sources)?;
    let args = match &command.line {
        CommandLine::Exec(args) => args.clone(),
        CommandLine::Shell(line) => {
            state.with_shell(&shell_command(line, &command.heredocs, &mut mounts)?)?
        }
    };
    state.variables.charge_to_budget(budget)?;
    state.args.charge_to_budget(budget)?;
    let mut proxy_env = Vec::new();
    for (name, value) in state.build.proxies.iter().filter(|(name, _)| state.variables.get(name).is_none()) {
        budget.spend(value.len())?;
        proxy_env.push(format!("{name}={value}"));
    }
    let history = match &state.args.assignments()[..] {
        [] => format!("RUN {}", args.join(" ")),
        declared => format!("RUN |{} {} {}", declared.len(), declared.join(" "), args.join(" ")),
    };
    let run = Run {
        args,
        env: state.variables.assignments(),
        proxy_env,
        user: state.text("User")?,
        workdir: state.absolute(".")?,
        shell: state.with_shell("")?.into_iter().next().unwrap_or_default(),
        network: command.network,
        mounts,
    };
    Ok((history, run))
}

/// Returns the shell command of a RUN line. If the line is only a heredoc, its body is the script; otherwise the shell
/// receives the line with its heredocs.
fn shell_command(line: &str, heredocs: &[Heredoc], mounts: &mut Vec<Mount>) -> Result<String, String> {
    let ([heredoc], []) = (heredocs, &Heredoc::extract(line).1[..]) else {
        return Ok(Heredoc::join(line, heredocs));
    };
    let content = heredoc.content();
    if !content.starts_with("#!") {
        return Ok(content);
    }
    // Sanitize the file name, because the script's path is passed to the shell as a command.
    let name = heredoc.file_name()?.replace(|c: char| !c.is_alphanumeric() && !"-.".contains(c), "_");
    let target = format!("/dev/pipes/{name}");
    mounts.push(Mount::Script { target: target.clone(), content });
    Ok(target)
}
