//! The lists that the commands `ls` and `ps` print: a table, the format of `--format`, or only ids.

use super::template::{Template, unescaped};
use super::value::Struct;
use super::{inspect, table};
use anyhow::{Result, anyhow};
use rswarm_proto::headers::Age;

/// The formats of a list.
#[derive(Debug)]
pub struct Listing {
    /// The names of the columns for templates, and their headings.
    pub columns: &'static [(&'static str, &'static str)],
    /// The template of the default table.
    pub table: &'static str,
    /// The template of a row for `--format raw`.
    pub raw: &'static str,
}

/// The options common to all lists.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Options {
    /// Only display IDs
    #[arg(short, long)]
    pub quiet: bool,
    /// `table`, `table TEMPLATE`, `json`, `raw`, or a template such as '{{.ID}} {{.Name}}'
    #[arg(long, value_name = "FORMAT")]
    pub format: Option<String>,
    /// Filter the output (repeatable)
    #[arg(short, long = "filter", value_name = "KEY=VALUE")]
    pub filters: Vec<super::filter::Filter>,
    /// The age of the response, if stale reads are allowed.
    #[arg(skip)]
    pub age: Option<Age>,
}

impl Listing {
    /// Prints the rows according to `options`. Each row is a struct with one field per column. `id` is the column to
    /// print with `--quiet`.
    ///
    /// # Errors
    /// If the format is not a template, or refers to a column that does not exist.
    pub fn print(&self, rows: &[Struct], id: &str, options: &Options) -> Result<String> {
        if options.quiet && options.format.is_none() {
            let id = |row: &Struct| row.get(id).map(|id| format!("{id}\n")).unwrap_or_default();
            return Ok(rows.iter().map(id).collect());
        }
        match options.format.as_deref().map(unescaped).as_deref().map(str::trim_end) {
            None | Some("" | "table") => self.table(self.table, rows),
            Some("json") => {
                let rows = rows.iter().map(|row| inspect::dated(row.clone().into(), options.age));
                Ok(rows.map(|row| row.to_json() + "\n").collect())
            }
            Some("raw") => self.lines(self.raw, rows),
            Some(format) => match format.strip_prefix("table") {
                Some(columns) if columns.starts_with(char::is_whitespace) => self.table(columns.trim(), rows),
                _ => self.lines(format, rows),
            },
        }
    }

    fn table(&self, template: &str, rows: &[Struct]) -> Result<String> {
        let headings = self
            .columns
            .iter()
            .fold(Struct::new("heading"), |row, (name, heading)| row.with(*name, *heading));
        let parsed = Template::parse(template)?;
        let rows = self.lines(template, rows)?;
        let heading = parsed.heading(&headings.into()).map_err(|error| self.explain(&error))?;
        Ok(table::align(&format!("{heading}\n{rows}")))
    }

    fn lines(&self, template: &str, rows: &[Struct]) -> Result<String> {
        let template = Template::parse(template)?;
        let line = |row: &Struct| {
            Ok(template.fill(&row.clone().into()).map_err(|error| self.explain(&error))? + "\n")
        };
        rows.iter().map(line).collect()
    }

    fn explain(&self, error: &super::template::ExecError) -> anyhow::Error {
        let names: Vec<&str> = self.columns.iter().map(|(name, _)| *name).collect();
        anyhow!("{error}\n  available columns: {}", names.join(", "))
    }
}
