//! `rswarm version`

use crate::Context;
use crate::output::{Struct, Value, inspect};
use anyhow::Result;
use rswarm_proto::build_commit;
use std::io::Write as _;

/// Show the client and daemon versions
#[derive(Debug, clap::Args)]
pub struct Version {
    /// `json`, or a template such as '{{.Client.Version}}'
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<String>,
}

impl Version {
    /// Runs the command. An unresponsive local daemon is not an error.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let status = async { cx.client().await.ok()?.brief_status().await.ok() }.await;
        let daemon =
            status.as_ref().map(|status| BuildInfo { version: &status.version, commit: &status.commit });
        let client = BuildInfo { version: env!("CARGO_PKG_VERSION"), commit: build_commit::get() };
        cx.print(&render(client, daemon, self.format.as_deref())?)?;
        cx.out.flush()?;
        if cx.is_remote() {
            cx.client().await?;
        }
        Ok(())
    }
}

#[derive(Clone, Copy)]
struct BuildInfo<'a> {
    version: &'a str,
    /// The Git commit; empty if the daemon does not report it.
    commit: &'a str,
}

impl BuildInfo<'_> {
    fn into_text(self) -> String {
        if self.commit.is_empty() {
            self.version.into()
        } else {
            format!("{} ({})", self.version, self.commit)
        }
    }

    fn into_value(self) -> Value {
        Struct::new("version").with("Version", self.version).with("GitCommit", self.commit).into()
    }
}

fn render(client: BuildInfo<'_>, daemon: Option<BuildInfo<'_>>, format: Option<&str>) -> Result<String> {
    let Some(format) = format else {
        let daemon = daemon.map_or_else(|| "not responding".into(), BuildInfo::into_text);
        return Ok(format!("Client:  {}\nDaemon:  {daemon}\n", client.into_text()));
    };
    let daemon = daemon.map_or(Value::Nil, BuildInfo::into_value);
    let versions = Struct::new("versions").with("Client", client.into_value()).with("Server", daemon);
    inspect::print(&[versions.into()], Some(format))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_side_shows_its_version_and_the_commit_if_it_has_one() {
        let client = BuildInfo { version: "0.2.0", commit: "0a1b2c3" };
        let old = BuildInfo { version: "0.1.0", commit: "" };
        let template = "{{.Client.Version}} {{.Client.GitCommit}} {{.Server.Version}}";
        for (daemon, format, expected) in [
            (None, None, "Client:  0.2.0 (0a1b2c3)\nDaemon:  not responding\n"),
            (Some(old), None, "Client:  0.2.0 (0a1b2c3)\nDaemon:  0.1.0\n"),
            (Some(client), None, "Client:  0.2.0 (0a1b2c3)\nDaemon:  0.2.0 (0a1b2c3)\n"),
            (Some(old), Some(template), "0.2.0 0a1b2c3 0.1.0\n"),
        ] {
            assert_eq!(render(client, daemon, format).expect("a valid format"), expected);
        }
        let json = render(client, Some(old), Some("json")).expect("json");
        assert!(json.ends_with(",\"Server\":{\"Version\":\"0.1.0\",\"GitCommit\":\"\"}}\n"), "{json}");
    }
}
