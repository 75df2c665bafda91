//! `rswarm alert`

mod receivers;
mod silences;

use crate::output::{ListOptions, Struct, filter};

group! {
    /// Send the cluster's problems to webhooks, Slack, Teams, Discord or ntfy
    AlertCommand {
        Add(receivers::Add),
        #[command(visible_alias = "list")]
        Ls(receivers::Ls),
        Test(receivers::Test),
        #[command(visible_alias = "remove")]
        Rm(receivers::Rm),
        Silence(silences::Silence),
        Silences(silences::Silences),
        Unsilence(silences::Unsilence),
    }
}

/// Keeps the rows that match the filters. `keys` maps each filter key to the column that it tests.
fn apply_filters(rows: &mut Vec<Struct>, options: &ListOptions, keys: &[(&str, &str)]) -> anyhow::Result<()> {
    filter::validate_keys(&options.filters, &Vec::from_iter(keys.iter().map(|it| it.0)))?;
    for (key, column) in keys {
        rows.retain(|row| {
            let text = row.get(column).map(ToString::to_string).unwrap_or_default();
            filter::matches_any(&options.filters, key, |value| text == value)
        });
    }
    Ok(())
}
