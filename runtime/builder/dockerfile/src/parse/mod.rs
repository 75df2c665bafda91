//! Parses a Dockerfile into stages of instructions. Variables are expanded later, because their values depend on the
//! base images.

mod directives;
mod flags;
mod healthcheck;
mod instruction;
mod invisible;
mod statement;
mod words;

pub use directives::Directives;
pub use instruction::{Command, CommandLine, CopyCommand, FromCommand, Instruction, MountFields, RunCommand};
pub use invisible::describe_invisible_character;
pub use statement::Heredoc;
pub use words::parse_bool;

use crate::diagnostic::{Diagnostics, closest_match, quote};
use crate::limits::{DOCKERFILE_BYTES_MAX, INSTRUCTIONS_MAX, STAGES_MAX};
use crate::{Diagnostic, Lines};
use instruction::KEYWORDS;
use statement::{Reader, Statement};

pub struct Dockerfile {
    pub directives: Directives,
    /// The ARG instructions before the first FROM.
    pub globals: Vec<Instruction>,
    /// The build stages. There is always at least one.
    pub stages: Vec<StageDefinition>,
}

pub struct StageDefinition {
    pub lines: Lines,
    pub from: FromCommand,
    pub instructions: Vec<Instruction>,
}

pub fn parse(bytes: &[u8]) -> Result<Dockerfile, Vec<Diagnostic>> {
    let whole_file = |message| vec![Diagnostic { lines: Lines::default(), message }];
    let text = decode(bytes).map_err(whole_file)?;
    // Stop at an invalid directive: the rest of the file may be written for another frontend.
    let directives = Directives::parse(&text)?;
    let escape = directives.escape;
    let mut file = Dockerfile { directives, globals: Vec::new(), stages: Vec::new() };
    let mut errors = Diagnostics::default();
    let mut previous = None;
    // Tracks earlier errors, so that a FROM that failed to parse is not also reported as missing.
    let mut has_failed = false;
    for (count, statement) in Reader::new(&text, escape).enumerate() {
        let lines = statement.lines;
        if count == INSTRUCTIONS_MAX {
            errors.push(lines, format!("there are more than {INSTRUCTIONS_MAX} instructions; combine some"));
            break;
        }
        let result = parse_statement(&statement, previous.as_ref(), escape).and_then(|instruction| {
            match (instruction.command, file.stages.last_mut()) {
                (Command::From(from), _) => {
                    file.stages.push(StageDefinition { lines, from, instructions: Vec::new() })
                }
                (command, Some(stage)) => stage.instructions.push(Instruction { command, ..instruction }),
                (command @ Command::Arg(_), None) => {
                    file.globals.push(Instruction { command, ..instruction })
                }
                _ if has_failed => {}
                _ => return Err("only ARG can come before the first FROM; add `FROM IMAGE` above".to_owned()),
            }
            Ok(())
        });
        has_failed |= errors.record(lines, result).is_none();
        previous = Some(statement);
    }
    if let Some(stage) = file.stages.get(STAGES_MAX) {
        errors.push(stage.lines, format!("there are more than {STAGES_MAX} stages; split the Dockerfile"));
    }
    errors.fail_if_any()?;
    if file.stages.is_empty() {
        return Err(whole_file("the Dockerfile has no stage; start it with `FROM IMAGE`".to_owned()));
    }
    Ok(file)
}

/// Parses instructions outside a Dockerfile, such as an ONBUILD trigger.
pub fn parse_fragment(text: &str) -> Result<Vec<Instruction>, String> {
    let text = decode(text.as_bytes())?;
    if Reader::new(&text, '\\').nth(INSTRUCTIONS_MAX).is_some() {
        return Err(format!("there are more than {INSTRUCTIONS_MAX} instructions; combine some"));
    }
    Reader::new(&text, '\\').map(|statement| parse_statement(&statement, None, '\\')).collect()
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, which PowerShell writes. Invalid sequences become NUL characters,
/// which are harmless in comments and rejected elsewhere.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    if bytes.len() > DOCKERFILE_BYTES_MAX {
        return Err(format!("the file is larger than {} MiB; shorten it", DOCKERFILE_BYTES_MAX >> 20));
    }
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        char::decode_utf16(bytes.as_chunks().0.iter().copied().map(unit)).map(|c| c.unwrap_or('\0')).collect()
    };
    Ok(match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => rest
            .utf8_chunks()
            .flat_map(|chunk| [chunk.valid(), if chunk.invalid().is_empty() { "" } else { "\0" }])
            .collect(),
    })
}

fn parse_statement(
    statement: &Statement,
    previous: Option<&Statement>,
    escape: char,
) -> Result<Instruction, String> {
    if statement.text.contains('\0') || statement.heredocs.iter().any(|heredoc| heredoc.body.contains('\0')) {
        return Err("the instruction is not valid text; save the file as UTF-8".to_owned());
    }
    if let Some(name) = &statement.unterminated {
        return Err(format!("unterminated heredoc; add a line with only {}, not indented", quote(name)));
    }
    let (keyword, _) = words::split_first(&statement.text);
    if !KEYWORDS.iter().any(|candidate| candidate.eq_ignore_ascii_case(keyword)) {
        return Err(format!(
            "unknown instruction {}; {}",
            quote(keyword),
            suggest_fix(statement, previous, escape)
        ));
    }
    Instruction::parse(statement, escape)
}

/// The most likely fix for a line that does not start with an instruction.
fn suggest_fix(statement: &Statement, previous: Option<&Statement>, escape: char) -> String {
    let text = &statement.text;
    let (word, arguments) = words::split_first(text);
    let rewrite = |keyword, rest: &str| format!("did you mean {}?", quote(&format!("{keyword} {rest}")));
    for keyword in KEYWORDS {
        if let Some(rest) = text.strip_prefix(keyword)
            && !rest.starts_with(|c: char| c.is_ascii_uppercase() || c == '_' || c == '=')
        {
            return rewrite(keyword, rest.trim_start_matches(':'));
        }
    }
    // Do not treat a short shell command as a misspelled instruction, such as `cd` for CMD.
    let may_be_command = previous.is_some() && word.len() <= 4 && word.starts_with(char::is_lowercase);
    match (closest_match(word, &KEYWORDS), previous) {
        (Some(keyword), _) if !may_be_command => rewrite(keyword, arguments),
        _ if word.starts_with("//") => "comments start with `#`".to_owned(),
        (_, Some(previous)) if previous.text.contains(&format!("{escape} #")) => {
            format!("move the comment after `{escape}` in line {} to its own line", previous.lines.last)
        }
        (_, Some(previous)) => format!(
            "to continue line {}, end it with `{escape}`; to run a command, put RUN before it",
            previous.lines.last
        ),
        (_, None) => "a Dockerfile starts with FROM or ARG".to_owned(),
    }
}
