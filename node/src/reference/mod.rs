//! `rswarm reference`: generates the command and configuration reference from the binary's own parser definitions.

mod man;
mod markdown;

use anyhow::{Context as _, Result};
use clap::{Command, ValueEnum};
use rswarm_cli::parser::help::EXAMPLES;
use std::path::PathBuf;
use std::process::ExitCode;

/// Write the command and configuration reference to a directory
#[derive(Debug, clap::Args)]
pub struct Reference {
    /// Format of the pages
    #[arg(long, value_enum)]
    format: Format,
    /// Directory for the pages, which is created if needed
    #[arg(long, value_name = "DIR")]
    output: PathBuf,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    /// index.md, configuration.md and a page for each top-level command
    Markdown,
    /// rswarm.toml.5 and a page for each command, such as rswarm-service-create.1
    Man,
}

/// A file name and the file's contents.
type Page = (String, String);

/// The introduction to the configuration keys.
const CONFIGURATION_INTRO: &str = "The daemon reads `/etc/rswarm/rswarm.toml`, or the file given to `rswarm daemon --config`, when it \
    starts. The file and its keys are optional, and unknown keys are rejected. An option of `rswarm daemon` overrides the key \
    with the same name.";

impl Reference {
    /// Writes the pages for the commands below `root`.
    pub fn run(self, mut root: Command) -> Result<ExitCode> {
        root.build();
        let pages = match self.format {
            Format::Markdown => markdown::render_pages(&root),
            Format::Man => man::render_pages(&root)?,
        };
        let output = self.output;
        std::fs::create_dir_all(&output).with_context(|| format!("cannot create {}", output.display()))?;
        for (name, text) in pages {
            let path = output.join(name);
            std::fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set())
}

/// A command and all visible commands below it, depth first.
fn visible_commands(command: &Command) -> Vec<&Command> {
    std::iter::once(command).chain(subcommands(command).flat_map(visible_commands)).collect()
}

/// Returns a command's full name, such as `rswarm service create`.
fn full_name(command: &Command) -> &str {
    command.get_bin_name().unwrap_or(command.get_name())
}

/// The usage lines of a command, without their heading.
fn usage(command: &Command) -> String {
    let usage = command.clone().render_usage().to_string();
    usage.trim_start_matches("Usage:").lines().map(str::trim).collect::<Vec<_>>().join("\n")
}

fn examples(command: &Command) -> &'static [&'static str] {
    let path = full_name(command).split_once(' ').map_or("", |(_, path)| path);
    EXAMPLES.iter().find(|(named, _)| *named == path).map_or(&[], |(_, lines)| lines)
}

/// Splits text at its backticks, and says for each part whether it is code.
fn split_code_spans(text: &str) -> impl Iterator<Item = (&str, bool)> {
    text.split('`').zip([false, true].into_iter().cycle())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;
    use std::collections::BTreeMap;

    fn generate(format: Format) -> BTreeMap<String, String> {
        let dir = tempfile::tempdir().unwrap();
        let output = dir.path().join("new/reference");
        Reference { format, output: output.clone() }.run(crate::Cli::command()).unwrap();
        let files = std::fs::read_dir(output).unwrap().map(Result::unwrap);
        files
            .map(|file| {
                (file.file_name().into_string().unwrap(), std::fs::read_to_string(file.path()).unwrap())
            })
            .collect()
    }

    #[test]
    fn markdown_describes_visible_commands_options_and_keys() {
        let pages = generate(Format::Markdown);
        for (page, text) in [
            ("index.md", "[`rswarm join-token`](join-token.md)"),
            ("index.md", "`--socket <PATH>`"),
            ("index.md", "| `rswarm scale` | `rswarm service scale` |"),
            ("service.md", "\n## rswarm service create\n"),
            ("service.md", "`--replicas <N>`"),
            ("service.md", "\nrswarm service scale web=5 worker=2\n"),
            ("node.md", "`drain`: The node's tasks move to other nodes"),
            ("daemon.md", "Default: `/etc/rswarm/rswarm.toml`"),
            ("daemon.md", "Environment variable: `RSWARM_STATE_DIR`"),
            ("configuration.md", "### `state-dir`\n"),
            ("configuration.md", "Default: `\"/var/lib/rswarm\"`"),
            ("configuration.md", "### `plain-http`\n"),
        ] {
            assert!(pages[page].contains(text), "{page} lacks {text}");
        }
        assert!(!pages.contains_key("reference.md") && !pages["restart.md"].contains("--no-deps"));
    }

    #[test]
    fn every_markdown_link_has_a_target_and_every_page_is_linked() {
        let pages = generate(Format::Markdown);
        for (name, text) in &pages {
            assert!(name == "index.md" || pages["index.md"].contains(&format!("]({name})")), "{name}");
            for link in text.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0)) {
                let mut headings = text.lines().filter_map(|line| line.strip_prefix("## "));
                let exists = match link.strip_prefix('#') {
                    Some(anchor) => headings.any(|heading| heading.replace(' ', "-") == anchor),
                    None => pages.contains_key(link),
                };
                assert!(exists, "{name}: {link}");
            }
        }
    }

    #[test]
    fn there_is_a_man_page_for_each_visible_command_and_for_the_configuration() {
        let pages = generate(Format::Man);
        for (page, text) in [
            ("rswarm.1", "rswarm\\-service(1)"),
            ("rswarm-service-create.1", "\\-\\-replicas"),
            ("rswarm-service-scale.1", "\nrswarm service scale web=5 worker=2\n"),
            ("rswarm.toml.5", "\\fBstate\\-dir\\fR"),
        ] {
            assert!(pages[page].contains(text), "{page} lacks {text}");
        }
        assert!(!pages.contains_key("rswarm-reference.1") && !pages.contains_key("rswarm-service-help.1"));
    }
}
