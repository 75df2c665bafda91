//! The syntax of each instruction. Values still contain their quotes and variables, and an absent flag is empty.

use serde_json::Value;

use super::flags::Flags;
use super::statement::{Heredoc, Statement};
use super::{healthcheck, words};
use crate::diagnostic::{quote, summarize, unknown_value_message};
use crate::{Lines, Network};

pub const KEYWORDS: [&str; 18] = [
    "ADD",
    "ARG",
    "CMD",
    "COPY",
    "ENTRYPOINT",
    "ENV",
    "EXPOSE",
    "FROM",
    "HEALTHCHECK",
    "LABEL",
    "MAINTAINER",
    "ONBUILD",
    "RUN",
    "SHELL",
    "STOPSIGNAL",
    "USER",
    "VOLUME",
    "WORKDIR",
];

pub struct Instruction {
    pub lines: Lines,
    pub title: String,
    pub command: Command,
}

pub enum Command {
    Arg(Vec<(String, Option<String>)>),
    Cmd(CommandLine),
    Copy(Box<CopyCommand>),
    Entrypoint(CommandLine),
    Env(Vec<(String, String)>),
    Expose(String),
    From(FromCommand),
    Healthcheck(Value),
    Label(Vec<(String, String)>),
    Maintainer(String),
    Onbuild(String),
    Run(RunCommand),
    Shell(Vec<String>),
    StopSignal(String),
    User(String),
    Volume(Vec<String>),
    Workdir(String),
}

pub enum CommandLine {
    Shell(String),
    Exec(Vec<String>),
}

pub struct FromCommand {
    pub base: String,
    pub platform: String,
    /// The stage name after `AS`, in lower case.
    pub name: Option<String>,
}

pub struct RunCommand {
    pub line: CommandLine,
    pub heredocs: Vec<Heredoc>,
    pub mounts: Vec<MountFields>,
    pub network: Network,
}

/// The options of one `--mount`, with keys in lower case.
pub type MountFields = Vec<(String, Option<String>)>;

/// COPY or ADD.
pub struct CopyCommand {
    pub is_add: bool,
    pub paths: Vec<String>,
    pub heredocs: Vec<Heredoc>,
    pub destination: String,
    pub from: String,
    pub chown: String,
    pub chmod: String,
    pub checksum: String,
    pub excludes: Vec<String>,
    pub link: bool,
    pub parents: bool,
    pub keep_git_dir: Option<bool>,
    pub unpack: Option<bool>,
}

impl Instruction {
    pub(super) fn parse(statement: &Statement, escape: char) -> Result<Self, String> {
        let (keyword, rest) = words::split_first(&statement.text);
        let keyword = keyword.to_ascii_uppercase();
        let (flags, text) = Flags::parse(&keyword, rest, escape)?;
        let heredocs = &statement.heredocs;
        let command = match keyword.as_str() {
            "CMD" => Command::Cmd(parse_command_line(text)?),
            "ENTRYPOINT" => Command::Entrypoint(parse_command_line(text)?),
            "RUN" => Command::Run(parse_run(&flags, text, heredocs)?),
            _ if text.is_empty() => {
                return Err(format!("{keyword} has no arguments; add them, or remove the line"));
            }
            "ADD" | "COPY" => Command::Copy(Box::new(parse_copy(&keyword, &flags, text, heredocs)?)),
            "ARG" => Command::Arg(
                words::split_words(text, escape).map(split_assignment).collect::<Result<_, _>>()?,
            ),
            "ENV" => Command::Env(parse_pairs(&keyword, text, escape)?),
            "EXPOSE" => Command::Expose(text.to_owned()),
            "FROM" => Command::From(parse_from(&flags, text)?),
            "HEALTHCHECK" => Command::Healthcheck(healthcheck::parse(&flags, text)?),
            "LABEL" => Command::Label(parse_pairs(&keyword, text, escape)?),
            "MAINTAINER" => Command::Maintainer(text.to_owned()),
            "ONBUILD" => Command::Onbuild(parse_trigger(text, heredocs)?),
            "SHELL" => match words::parse_json(text)? {
                Some(shell) if !shell.is_empty() => Command::Shell(shell),
                _ => return Err(r#"SHELL needs a JSON array, as in `SHELL ["/bin/bash", "-c"]`"#.to_owned()),
            },
            "STOPSIGNAL" => Command::StopSignal(text.to_owned()),
            "USER" => Command::User(text.to_owned()),
            "VOLUME" => Command::Volume(words::parse_list(text)?),
            "WORKDIR" => Command::Workdir(text.to_owned()),
            _ => return Err(unknown_value_message("instruction", &keyword, &KEYWORDS)),
        };
        // Omit the flags of RUN from the title, which is truncated, so that the command stays visible.
        let title = match (&command, heredocs.first().and_then(|heredoc| heredoc.body.trim().lines().next()))
        {
            (Command::Run(_), Some(line)) => format!("RUN {text} ({line})"),
            (Command::Run(_), None) => format!("RUN {text}"),
            _ => format!("{keyword} {rest}"),
        };
        let instruction = Self { lines: statement.lines, title: summarize(&title), command };
        if let Some(name) = instruction.references().into_iter().find(|name| name.contains('$')) {
            let stage = quote(&format!("FROM {name} AS source"));
            return Err(format!("`from` cannot contain variables; add the stage {stage} and use its name"));
        }
        Ok(instruction)
    }

    /// The stages, images and named contexts that the instruction reads.
    pub fn references(&self) -> Vec<&str> {
        let mut names = match &self.command {
            Command::Copy(copy) => vec![copy.from.as_str()],
            Command::Run(run) => run
                .mounts
                .iter()
                .filter_map(|fields| fields.iter().rfind(|(key, _)| key == "from")?.1.as_deref())
                .collect(),
            _ => Vec::new(),
        };
        names.retain(|name| !name.is_empty());
        names
    }
}

fn parse_command_line(text: &str) -> Result<CommandLine, String> {
    Ok(words::parse_json(text)?.map_or_else(|| CommandLine::Shell(text.to_owned()), CommandLine::Exec))
}

fn parse_from(flags: &Flags, text: &str) -> Result<FromCommand, String> {
    let (base, name) = match text.split_ascii_whitespace().collect::<Vec<_>>()[..] {
        [base] => (base, None),
        [base, word, name] if word.eq_ignore_ascii_case("AS") => (base, Some(name.to_ascii_lowercase())),
        _ if text.contains(" #") => {
            return Err("a comment cannot follow FROM; move it to its own line".to_owned());
        }
        _ => {
            return Err(
                "FROM takes one or three arguments; write `FROM IMAGE` or `FROM IMAGE AS NAME`".to_owned()
            );
        }
    };
    if let Some(name) = &name
        && !(name.starts_with(char::is_alphabetic)
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)))
    {
        return Err(format!(
            "invalid stage name {}; use a letter followed by letters, digits, `-`, `_` or `.`",
            quote(name)
        ));
    }
    Ok(FromCommand { base: base.to_owned(), platform: flags.text("--platform").to_owned(), name })
}

fn parse_run(flags: &Flags, text: &str, heredocs: &[Heredoc]) -> Result<RunCommand, String> {
    let unsupported =
        |flag| format!("RUN {flag} is not supported, because build steps are unprivileged; remove it");
    match flags.text("--security") {
        "" | "sandbox" => {}
        "insecure" => return Err(unsupported("--security=insecure")),
        other => return Err(unknown_value_message("security mode", other, &["sandbox"])),
    }
    if flags.all("--device").next().is_some() {
        return Err(unsupported("--device"));
    }
    let network = match flags.text("--network") {
        "" | "default" => Network::Default,
        "none" => Network::None,
        "host" => Network::Host,
        other => return Err(unknown_value_message("network", other, &["default", "none", "host"])),
    };
    let mut mounts = Vec::new();
    for mount in flags.all("--mount") {
        let mut fields = MountFields::new();
        for field in words::split_csv(mount)? {
            let (key, value) = split_assignment(&field)?;
            fields.push((key.to_ascii_lowercase(), value));
        }
        mounts.push(fields);
    }
    match parse_command_line(text)? {
        CommandLine::Exec(args) if args.is_empty() => {
            Err("RUN has no command; add one to the array".to_owned())
        }
        line => Ok(RunCommand { line, heredocs: heredocs.to_vec(), mounts, network }),
    }
}

fn parse_copy(keyword: &str, flags: &Flags, text: &str, heredocs: &[Heredoc]) -> Result<CopyCommand, String> {
    let mut paths = match heredocs {
        [] => words::parse_list(text)?,
        _ => Heredoc::extract(text).1.into_iter().map(str::to_owned).collect(),
    };
    let destination = match paths.pop() {
        Some(last) if heredocs.is_empty() && !paths.is_empty() => last,
        Some(last) if !heredocs.is_empty() && text.ends_with(&last) => last,
        _ => {
            let example = if text == ".." { format!("{keyword} . .") } else { format!("{keyword} {text} .") };
            return Err(format!(
                "{keyword} needs a source and a destination; did you mean {}?",
                quote(&example)
            ));
        }
    };
    Ok(CopyCommand {
        is_add: keyword == "ADD",
        paths,
        heredocs: heredocs.to_vec(),
        destination,
        from: flags.text("--from").to_owned(),
        chown: flags.text("--chown").to_owned(),
        chmod: flags.text("--chmod").to_owned(),
        checksum: flags.text("--checksum").to_owned(),
        excludes: flags.all("--exclude").map(str::to_owned).collect(),
        link: flags.boolean("--link")?.unwrap_or(false),
        parents: flags.boolean("--parents")?.unwrap_or(false),
        keep_git_dir: flags.boolean("--keep-git-dir")?,
        unpack: flags.boolean("--unpack")?,
    })
}

/// Parses `NAME=value …`, or the older `NAME value`.
fn parse_pairs(keyword: &str, text: &str, escape: char) -> Result<Vec<(String, String)>, String> {
    if !words::split_word(text, escape).0.contains('=') {
        return match words::split_first(text) {
            (name, "") => {
                Err(format!("{keyword} has no value; write {}", quote(&format!("{keyword} {name}=value"))))
            }
            (name, value) => Ok(vec![(name.to_owned(), value.to_owned())]),
        };
    }
    let pairs = words::split_words(text, escape).map(|word| match split_assignment(word)? {
        (name, Some(value)) => Ok((name, value)),
        _ if word.starts_with('#') => {
            Err(format!("a comment cannot follow {keyword}; move it to its own line"))
        }
        _ if KEYWORDS.contains(&word) => {
            Err(format!("{keyword} continues into {word}; remove the `{escape}` before it"))
        }
        _ => {
            Err(format!("{} has no `=`; write NAME=value, and quote values that contain spaces", quote(word)))
        }
    });
    pairs.collect()
}

fn split_assignment(word: &str) -> Result<(String, Option<String>), String> {
    match word.split_once('=') {
        Some(("", _)) => Err("a name is missing before `=`; write NAME=value without spaces".to_owned()),
        Some((name, value)) => Ok((name.to_owned(), Some(value.to_owned()))),
        None => Ok((word.to_owned(), None)),
    }
}

fn parse_trigger(text: &str, heredocs: &[Heredoc]) -> Result<String, String> {
    match words::split_first(text).0.to_ascii_uppercase().as_str() {
        keyword @ ("ONBUILD" | "FROM" | "MAINTAINER") => {
            Err(format!("{keyword} cannot be an ONBUILD trigger; remove it"))
        }
        keyword if KEYWORDS.contains(&keyword) => Ok(Heredoc::join(text, heredocs)),
        keyword => Err(unknown_value_message("instruction", keyword, &KEYWORDS)),
    }
}
