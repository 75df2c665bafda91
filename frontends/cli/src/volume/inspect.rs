//! `rswarm volume inspect data`

use crate::output::{Struct, Value, inspect};
use crate::{Context, pb};
use anyhow::Result;

/// Display detailed information on this node's volumes
#[derive(Debug, clap::Args)]
pub struct Inspect {
    /// Volume names
    #[arg(required = true, value_name = "VOLUME")]
    volumes: Vec<String>,
    /// `json`, or a template such as '{{.Mountpoint}}'
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<String>,
}

impl Inspect {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let volumes = super::volumes(cx, self.volumes).await?;
        let views: Vec<Value> = volumes.iter().map(volume_view).collect();
        cx.print(&inspect::print(&views, self.format.as_deref())?)
    }
}

/// A volume, as `inspect` shows it.
pub fn volume_view(volume: &pb::Volume) -> Value {
    Struct::new("Volume")
        .with("CreatedAt", Value::time_ms(volume.created_at_ms))
        .with("Driver", "local")
        .with("Labels", &volume.labels)
        .with("Mountpoint", &volume.path)
        .with("Name", &volume.name)
        .with("Options", &volume.options)
        .with("Scope", "local")
        .with("Snapshots", volume.snapshots.clone())
        .with("UsedBy", volume.users.clone())
        .into()
}
