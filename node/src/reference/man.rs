//! Renders the CLI and configuration reference as man pages, for the distribution packages.

use super::{CONFIGURATION_INTRO, Page, examples, full_name, split_code_spans, usage, visible_commands};
use anyhow::Result;
use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Inline, Roff, bold, roman};

/// Renders a section 1 man page for each command, and a section 5 page for the configuration file.
pub fn render_pages(root: &Command) -> Result<Vec<Page>> {
    let source = format!("rswarm {}", env!("CARGO_PKG_VERSION"));
    let commands = visible_commands(root).into_iter().map(|command| command_page(command, &source));
    commands.chain([configuration_page(&source)]).collect()
}

fn command_page(command: &Command, source: &str) -> Result<Page> {
    // Override the default synopsis, which lists every option; some commands have more than a hundred.
    let man = with_title(command.clone().override_usage(usage(command)), source);
    let mut text = Vec::new();
    man.render(&mut text)?;
    let mut roff = Roff::new();
    if !examples(command).is_empty() {
        roff.control("SH", ["EXAMPLES"]).control("nf", []);
        for line in examples(command) {
            roff.text([roman(*line)]);
        }
        roff.control("fi", []);
    }
    let parent =
        full_name(command).rsplit_once(' ').map(|(parent, _)| format!("{}(1)", parent.replace(' ', "-")));
    roff.control("SH", ["SEE ALSO"]).text([roman(parent.unwrap_or_else(|| "rswarm.toml(5)".into()))]);
    roff.to_writer(&mut text)?;
    Ok((man.get_filename(), String::from_utf8(text)?))
}

fn configuration_page(source: &str) -> Result<Page> {
    let mut text = Vec::new();
    let file = Command::new("rswarm.toml").about("Configuration file of the rswarm daemon");
    let man = with_title(file, source).section("5");
    man.render_title(&mut text)?;
    man.render_name_section(&mut text)?;
    let mut roff = Roff::new();
    roff.control("SH", ["DESCRIPTION"]).text(style_code_spans(CONFIGURATION_INTRO)).control("SH", ["KEYS"]);
    for (header, keys) in rswarm_base::config::documented_tables() {
        if let Some(header) = header {
            // Put the heading on its own line, because a roff macro argument cannot contain quotes.
            roff.control("SS", []).text([roman(header)]);
        }
        for key in keys {
            roff.control("TP", []).text([bold(key.name)]).text(style_code_spans(key.description));
            roff.control("br", []).text(style_code_spans(&format!("Default: {}", key.default)));
        }
    }
    roff.control("SH", ["SEE ALSO"]).text([roman("rswarm(1), rswarm-daemon(1)")]);
    roff.to_writer(&mut text)?;
    Ok((man.get_filename(), String::from_utf8(text)?))
}

/// Sets the header and footer. The date is empty for reproducible builds, and quoted so that roff does not skip it.
fn with_title(command: Command, source: &str) -> Man {
    Man::new(command).date("\"\"").source(source).manual("rswarm manual")
}

/// Text with its code spans in bold.
fn style_code_spans(text: &str) -> Vec<Inline> {
    split_code_spans(text).map(|(span, is_code)| if is_code { bold(span) } else { roman(span) }).collect()
}
