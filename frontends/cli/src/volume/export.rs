//! `rswarm volume export data -o data.tar`

use crate::failure::failure_from_status;
use crate::{Client, Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_client::decode_all;
use rswarm_control::model::{Mount, Service, Upload};
use std::collections::BTreeSet;
use std::io::{IsTerminal as _, Write};
use std::path::{Path, PathBuf};

/// Export a volume from any node as a tar archive
#[derive(Debug, clap::Args)]
pub struct Export {
    /// Name of the volume
    #[arg(value_name = "VOLUME")]
    volume: String,
    /// Write to this file instead of standard output
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Export this node's copy instead of the current one
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
}

impl Export {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let output = self.output.filter(|path| path.as_os_str() != "-");
        if output.is_none() && std::io::stdout().is_terminal() {
            return Err(Failure::usage_error("standard output is a terminal")
                .with_help("specify a file with --output")
                .into());
        }
        let mut client = cx.client().await?;
        let name = self.volume;
        let node = match &self.node {
            Some(node) => client.resolve_node_name(node).await?,
            None => String::new(),
        };
        let error_context = || format!("cannot export `{name}`");
        let request = pb::ExportVolumeRequest { name: name.clone(), node };
        let mut chunks =
            client.control.export_volume(request).await.into_message().with_context(error_context)?;
        let nested = nested_volumes(&mut client, &name).await.unwrap_or_default();
        if !nested.is_empty() {
            let nested = Vec::from_iter(nested).join(", ");
            cx.print_warnings(&[format!(
                "the archive omits paths inside {name} that have their own volumes: {nested}"
            )])?;
        }
        // Write to a temporary file, and rename it only when the archive is complete.
        let create = |path: &PathBuf| {
            let directory =
                path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(".".as_ref());
            tempfile::NamedTempFile::new_in(directory)
                .with_context(|| format!("cannot write {}", path.display()))
        };
        if output.as_ref().is_some_and(|path| path.exists() && !path.is_file()) {
            return Err(Failure::usage_error("--output is not a regular file")
                .with_help("redirect standard output instead")
                .into());
        }
        let mut file = output.as_ref().map(create).transpose()?;
        let mut progress = cx.new_progress();
        let mut bytes = 0;
        while let Some(chunk) = chunks
            .message()
            .await
            .map_err(|status| failure_from_status(&status))
            .with_context(error_context)?
        {
            if chunk.is_in_use {
                cx.print_warnings(&[format!(
                    "{name} is in use by a running task, so the archive may be inconsistent; stop databases \
                     before exporting"
                )])?;
            }
            match &mut file {
                Some(file) => file.write_all(&chunk.data).with_context(error_context)?,
                None => cx.out.raw_writer().write_all(&chunk.data)?,
            }
            bytes += chunk.data.len() as u64;
            if cx.is_terminal {
                progress
                    .redraw(&mut cx.err, vec![format!("{name}: {}", crate::output::units::size(bytes))])?;
            }
        }
        if let Some((file, path)) = file.zip(output) {
            file.as_file().sync_all().with_context(error_context)?;
            file.persist(path).with_context(error_context)?;
        }
        Ok(())
    }
}

/// The relative-mount volumes nested inside the volume `name`, found by name prefix and by service mount targets.
async fn nested_volumes(client: &mut Client, name: &str) -> Result<BTreeSet<String>> {
    if !Upload::is_volume(name) {
        return Ok(BTreeSet::new());
    }
    let volumes = super::cluster::list(client).await?.volumes;
    let nested_names =
        volumes.iter().map(|it| it.name.clone()).filter(|it| it.starts_with(&format!("{name}.")));
    let mut nested: BTreeSet<String> = nested_names.collect();
    for users in volumes.iter().filter(|it| it.name == name && !it.services.is_empty()) {
        for service in decode_all::<_, Service>(client.services(&users.services).await?.services)? {
            let mounts = || service.spec.task.mounts();
            let is_inside = |inner: &&Mount| {
                mounts().any(|outer| {
                    outer.local_volume_name() == Some(name)
                        && Path::new(inner.target()).starts_with(outer.target())
                })
            };
            let inner = mounts().filter(is_inside).filter_map(Mount::local_volume_name);
            nested
                .extend(inner.filter(|inner| *inner != name && Upload::is_volume(inner)).map(str::to_owned));
        }
    }
    Ok(nested)
}
