//! The lists that the commands `ls` and `ps` print: a table, the format of `--format`, or only ids.

use super::template::{Template, expand_escapes};
use super::value::Struct;
use super::{inspect, table};
use anyhow::{Result, anyhow};
use rswarm_proto::headers::Age;

/// The columns and built-in output templates of a list command.
#[derive(Debug)]
pub struct ListFormat {
    /// The names of the columns for templates, and their headings.
    pub columns: &'static [(&'static str, &'static str)],
    /// The template of the default table.
    pub table: &'static str,
    /// The template of a row for `--format raw`.
    pub raw_template: &'static str,
}

/// The options common to all lists.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ListOptions {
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

impl ListFormat {
    /// Prints the rows according to `options`. Each row is a struct with one field per column. `id` is the column to
    /// print with `--quiet`.
    ///
    /// # Errors
    /// If the format is not a template, or refers to a column that does not exist.
    pub fn print(&self, rows: &[Struct], id: &str, options: &ListOptions) -> Result<String> {
        if options.quiet && options.format.is_none() {
            let id = |row: &Struct| row.get(id).map(|id| format!("{id}\n")).unwrap_or_default();
            return Ok(rows.iter().map(id).collect());
        }
        match options.format.as_deref().map(expand_escapes).as_deref().map(str::trim_end) {
            None | Some("" | "table") => self.render_table(self.table, rows),
            Some("json") => {
                let rows = rows.iter().map(|row| inspect::with_response_age(row.clone().into(), options.age));
                Ok(rows.map(|row| row.to_json() + "\n").collect())
            }
            Some("raw") => self.render_lines(self.raw_template, rows),
            Some(format) => match format.strip_prefix("table") {
                Some(columns) if columns.starts_with(char::is_whitespace) => {
                    self.render_table(columns.trim(), rows)
                }
                _ => self.render_lines(format, rows),
            },
        }
    }

    fn render_table(&self, template: &str, rows: &[Struct]) -> Result<String> {
        let headings = self
            .columns
            .iter()
            .fold(Struct::new("heading"), |row, (name, heading)| row.with(*name, *heading));
        let parsed = Template::parse(template)?;
        let rows = self.render_lines(template, rows)?;
        let heading =
            parsed.render_header(&headings.into()).map_err(|error| self.explain_template_error(&error))?;
        Ok(table::align_columns(&format!("{heading}\n{rows}")))
    }

    fn render_lines(&self, template: &str, rows: &[Struct]) -> Result<String> {
        let template = Template::parse(template)?;
        let line = |row: &Struct| {
            Ok(template.render(&row.clone().into()).map_err(|error| self.explain_template_error(&error))?
                + "\n")
        };
        rows.iter().map(line).collect()
    }

    fn explain_template_error(&self, error: &super::template::ExecError) -> anyhow::Error {
        let names: Vec<&str> = self.columns.iter().map(|(name, _)| *name).collect();
        anyhow!("{error}\n  available columns: {}", names.join(", "))
    }
}
