//! `rswarm version`

use crate::Context;
use crate::output::{Struct, Value, inspect};
use anyhow::Result;

/// Show the client and daemon versions
#[derive(Debug, clap::Args)]
pub struct Version {
    /// `json`, or a template such as '{{.Client.Version}}'
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<String>,
}

impl Version {
    /// An unresponsive daemon is not an error.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let daemon = match cx.client().await {
            Ok(mut client) => client.brief_status().await.ok().map(|status| status.version),
            Err(_) => None,
        };
        cx.print(&render(daemon.as_deref(), self.format.as_deref())?)
    }
}

fn render(daemon: Option<&str>, format: Option<&str>) -> Result<String> {
    let ours = env!("CARGO_PKG_VERSION");
    let Some(format) = format else {
        return Ok(format!("Client:  {ours}\nDaemon:  {}\n", daemon.unwrap_or("not responding")));
    };
    let of = |version: &str| Value::from(Struct::new("version").with("Version", version));
    let both = Struct::new("versions").with("Client", of(ours)).with("Server", daemon.map_or(Value::Nil, of));
    inspect::print(&[both.into()], Some(format))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_daemon_is_no_error() {
        assert!(render(None, None).expect("no format").ends_with("Daemon:  not responding\n"));
        let json = render(Some("9.9.9"), Some("json")).expect("json");
        assert!(json.ends_with(",\"Server\":{\"Version\":\"9.9.9\"}}\n"), "{json}");
    }
}
