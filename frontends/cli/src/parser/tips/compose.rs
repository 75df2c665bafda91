//! The alternatives to the commands and options of Docker Compose that rswarm refuses. They are read from the table in
//! the manual, so that the two cannot disagree.

use crate::parser::ALIASES;

const GUIDE: &str = include_str!("../../../../../docs/from-compose.md");
const TABLE_HEADING: &str = "| Command | Refused options | Instead |";

/// A row of the table. Without options, it refuses the commands themselves. The options of the command `compose` are
/// global.
pub struct Refusal {
    commands: &'static str,
    options: &'static str,
    pub alternative: &'static str,
}

/// The tip for an unknown subcommand of `compose`.
pub fn tip_for_command(unknown: &str) -> Option<String> {
    let refusal = refusals().find(|row| row.options.is_empty() && lists(row.commands, unknown))?;
    Some(refusal.alternative.to_owned())
}

/// The tip for an option of the rswarm command `path`, if that is a Compose command.
pub fn tip_for_option(path: &str, option: &str) -> Option<String> {
    let command = compose_name(path)?;
    let applies = |row: &Refusal| lists(row.commands, command) || lists(row.commands, "compose");
    let refusal = refusals().find(|row| applies(row) && lists(row.options, option))?;
    Some(refusal.alternative.to_owned())
}

pub fn refusals() -> impl Iterator<Item = Refusal> {
    let rows = GUIDE.lines().skip_while(|line| *line != TABLE_HEADING).skip(2);
    rows.map_while(|row| {
        let mut cells = row.strip_prefix('|')?.split('|').map(str::trim);
        Some(Refusal { commands: cells.next()?, options: cells.next()?, alternative: cells.next()? })
    })
}

/// Compose's name for an rswarm command: `config` for `stack config`.
fn compose_name(path: &str) -> Option<&str> {
    if path == "compose" {
        return Some(path);
    }
    let aliases = ALIASES.iter().filter(|(_, expansion)| expansion.split(" -").next() == Some(path));
    aliases.map(|(alias, _)| *alias).chain([path]).find_map(|name| name.strip_prefix("compose "))
}

fn lists(cell: &str, word: &str) -> bool {
    !word.is_empty() && cell.split(['`', ',', ' ', '/']).any(|listed| listed == word)
}
