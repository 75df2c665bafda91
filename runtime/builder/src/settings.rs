//! Validates the options of a build, and rejects a plan that this node cannot run.

use std::net::IpAddr;

use anyhow::{Result, anyhow, bail, ensure};
use rswarm_containers::image::{Platform, Reference, is_builtin};
use rswarm_control::model::HOST_GATEWAY_ADDR;
use rswarm_dockerfile::{Mount, Network, Options, Run};
use rswarm_proto::v1 as pb;

use crate::Node;

pub struct Settings<'a> {
    pub request: &'a pb::BuildStart,
    pub tags: Vec<Reference>,
    /// The value of `--platform`.
    pub platform: Option<Platform>,
    pub hosts: Vec<(String, IpAddr)>,
    network: Network,
}

impl<'a> Settings<'a> {
    pub fn parse(request: &'a pb::BuildStart, node: &dyn Node) -> Result<Self> {
        node.authorize(request)?;
        let platform = Some(&request.platform).filter(|text| !text.is_empty());
        Ok(Self {
            request,
            tags: request.tags.iter().map(|tag| parse_tag(tag)).collect::<Result<_>>()?,
            platform: platform.map(|text| parse_platform(text)).transpose()?,
            hosts: request.extra_hosts.iter().map(|host| parse_host(host, node)).collect::<Result<_>>()?,
            network: match request.network.as_str() {
                "" | "default" | "bridge" => Network::Default,
                "none" => Network::None,
                "host" => node.authorize_host_network().map(|()| Network::Host)?,
                other => bail!("a build cannot join the network `{other}`: use default, none or host"),
            },
        })
    }

    pub fn plan_options(&self) -> Options {
        let request = self.request;
        let non_empty = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
        Options {
            target: non_empty(&request.target),
            args: request.args.clone(),
            labels: request.labels.clone(),
            build_platform: Platform::host().to_string(),
            target_platform: self.platform.clone().unwrap_or_else(Platform::host).to_string(),
            contexts: request.contexts.iter().map(|(name, image)| (name.clone(), non_empty(image))).collect(),
            no_cache_stages: request.no_cache_stages.clone(),
        }
    }

    pub fn network_of(&self, run: &Run) -> Network {
        if run.network == Network::Default { self.network } else { run.network }
    }

    /// Fails if this node cannot execute binaries for `platform`, or if the RUN instruction needs a host network or SSH
    /// agent that the build lacks.
    pub fn check_run(&self, run: &Run, platform: &Platform, node: &dyn Node) -> Result<()> {
        if run.network == Network::Host {
            node.authorize_host_network()?;
        }
        ensure!(
            can_execute(&platform.architecture),
            "cannot RUN for {platform} on this {} node: cross-compile in a stage that starts with \
             `FROM --platform=$BUILDPLATFORM`, build on a matching node, or install QEMU's binfmt handlers",
            Platform::host()
        );
        ensure!(
            run.network != Network::Host || self.network == Network::Host || self.request.allow_host_network,
            "`RUN --network=host` is not allowed by default: pass `--allow network.host`"
        );
        for mount in &run.mounts {
            if let Mount::Ssh { id, required: true, .. } = mount {
                ensure!(
                    self.request.ssh_ids.contains(id),
                    "the SSH agent `{id}` is required: pass `--ssh {id}`"
                );
            }
        }
        Ok(())
    }
}

pub fn parse_tag(text: &str) -> Result<Reference> {
    let tag: Reference = text.parse()?;
    ensure!(tag.digest().is_none(), "`{text}`: a tag cannot contain a digest");
    ensure!(!is_builtin(&tag), "`{text}`: this name is reserved for rswarm");
    Ok(tag)
}

pub fn parse_platform(text: &str) -> Result<Platform> {
    ensure!(!text.contains(','), "a build has one platform: build `{text}` one by one, with a tag for each");
    let platform: Platform = match text {
        "linux" | "local" => Platform::host(),
        _ if text.contains('/') => text.parse()?,
        architecture => format!("linux/{architecture}").parse()?,
    };
    ensure!(platform.os == "linux", "cannot build for {platform}: only Linux images are supported");
    Ok(platform)
}

fn parse_host(text: &str, node: &dyn Node) -> Result<(String, IpAddr)> {
    let (name, address) = rswarm_formats::short::parse_extra_host(text)
        .map_err(|error| anyhow!("invalid extra host: {error}"))?;
    Ok((name, if address == HOST_GATEWAY_ADDR { node.address()? } else { address }))
}

fn can_execute(architecture: &str) -> bool {
    let host = Platform::host().architecture;
    let emulator = match architecture {
        _ if architecture == host => return true,
        "386" if host == "amd64" => return true,
        "386" => "i386",
        "amd64" => "x86_64",
        "arm64" => "aarch64",
        "loong64" => "loongarch64",
        other if other.contains('/') => return false,
        other => other,
    };
    std::fs::read(format!("/proc/sys/fs/binfmt_misc/qemu-{emulator}"))
        .is_ok_and(|entry| entry.starts_with(b"enabled"))
}
