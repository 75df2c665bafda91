//! `rswarm completion bash`

pub mod candidates;

use crate::Context;
use anyhow::Result;
use clap_complete::Shell;

/// Generate a shell completion script
#[derive(Debug, clap::Args)]
pub struct Completion {
    /// Shell; for bash: source <(rswarm completion bash)
    #[arg(value_enum)]
    shell: Shell,
}

/// Completes object names in bash. It is appended to clap's generated script, which completes everything else.
const BASH_SCRIPT: &str = r#"
_rswarm_names() {
    _rswarm "$@"
    local names
    names="$("$1" candidates -- "${COMP_WORDS[@]:0:COMP_CWORD}" "$2" 2>/dev/null)"
    if [[ -n "$names" ]]; then
        mapfile -t COMPREPLY <<< "$names"
    fi
}
complete -F _rswarm_names -o bashdefault -o default rswarm
"#;

/// Completes object names in zsh. It is appended to clap's generated script, which completes everything else.
const ZSH_SCRIPT: &str = r#"
_rswarm_names() {
    local -a names
    names=(${(f)"$("${words[1]}" candidates -- "${(@)words[1,CURRENT]}" 2>/dev/null)"})
    if (( $#names )); then
        compadd -a names
    else
        _rswarm "$@"
    fi
}
compdef _rswarm_names rswarm
"#;

/// Completes object names in fish. It is appended to clap's generated script, which completes everything else.
const FISH_SCRIPT: &str = r#"
complete -c rswarm -f -a '(rswarm candidates -- (commandline -opc) "$(commandline -ct)" 2>/dev/null)'
"#;

impl Completion {
    pub fn run(self, cx: &mut Context) -> Result<()> {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut (cx.build_command)(), "rswarm", &mut script);
        script.extend_from_slice(match self.shell {
            Shell::Bash => BASH_SCRIPT.as_bytes(),
            Shell::Zsh => ZSH_SCRIPT.as_bytes(),
            Shell::Fish => FISH_SCRIPT.as_bytes(),
            _ => b"",
        });
        cx.out.raw_writer().write_all(&script)?;
        Ok(())
    }
}
