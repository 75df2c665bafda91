//! The offload features of a link. A veth supports all of them, unlike a typical cloud NIC, so this module restricts
//! a veth to the features of such a NIC.

use anyhow::{Context, Result};
use rswarm_netoverlay::device::netns::Netns;
use std::io;
use std::os::fd::AsRawFd;

/// The longest name of a link with its final zero, in bytes.
const LINK_NAME_BYTES: usize = 16;
/// The length of a feature's name, in bytes.
const FEATURE_NAME_BYTES: usize = 32;
/// An upper bound of the features that a kernel has.
const FEATURES_MAX: usize = 256;

const ETHTOOL_GET_STRINGS: u32 = 0x1b;
const ETHTOOL_GET_SET_INFO: u32 = 0x37;
const ETHTOOL_SET_FEATURES: u32 = 0x3b;
const ETH_SS_FEATURES: u32 = 4;
const SIOCETHTOOL: libc::c_ulong = 0x8946;

/// Features that a basic NIC leaves to the CPU.
const DISABLED_FEATURES: [&str; 7] = [
    "tx-tcp-segmentation",
    "tx-tcp6-segmentation",
    "tx-tcp-ecn-segmentation",
    "tx-tcp-mangleid-segmentation",
    "tx-udp-segmentation",
    "tx-udp_tnl-segmentation",
    "tx-udp_tnl-csum-segmentation",
];
/// Features that the kernel provides for every card.
const ENABLED_FEATURES: [&str; 1] = ["rx-gro"];

#[repr(C)]
struct Request {
    name: [u8; LINK_NAME_BYTES],
    data: *mut libc::c_void,
    rest: [u8; 16],
}

#[repr(C)]
struct SetInfo {
    command: u32,
    reserved: u32,
    mask: u64,
    count: u32,
}

#[repr(C)]
struct Names {
    command: u32,
    set: u32,
    count: u32,
    names: [[u8; FEATURE_NAME_BYTES]; FEATURES_MAX],
}

#[repr(C)]
struct Features {
    command: u32,
    blocks: u32,
    /// For each block of 32 features, the bits to change and their new values.
    bits: [[u32; 2]; FEATURES_MAX / 32],
}

/// Turns off segmentation offload at the veth `name` of `netns`, as with the cheaper virtual cards.
pub fn disable_segmentation(netns: &Netns, name: &str) -> Result<()> {
    netns
        .run(|| set_features(name))?
        .with_context(|| format!("cannot set the offload features of link {name}"))
}

fn set_features(name: &str) -> io::Result<()> {
    let socket = std::net::UdpSocket::bind("0.0.0.0:0")?;
    let mut info =
        SetInfo { command: ETHTOOL_GET_SET_INFO, reserved: 0, mask: 1 << ETH_SS_FEATURES, count: 0 };
    ethtool_ioctl(&socket, name, &mut info)?;
    let count = info.count.min(FEATURES_MAX as u32);
    let mut names = Box::new(Names {
        command: ETHTOOL_GET_STRINGS,
        set: ETH_SS_FEATURES,
        count,
        names: [[0; FEATURE_NAME_BYTES]; FEATURES_MAX],
    });
    ethtool_ioctl(&socket, name, &mut *names)?;
    let mut features = Features {
        command: ETHTOOL_SET_FEATURES,
        blocks: count.div_ceil(32),
        bits: [[0; 2]; FEATURES_MAX / 32],
    };
    for (index, feature) in names.names.iter().enumerate().take(count as usize) {
        let length = feature.iter().position(|byte| *byte == 0).unwrap_or(FEATURE_NAME_BYTES);
        let feature = str::from_utf8(&feature[..length]).unwrap_or_default();
        let on = ENABLED_FEATURES.contains(&feature);
        if on || DISABLED_FEATURES.contains(&feature) {
            features.bits[index / 32][0] |= 1 << (index % 32);
            features.bits[index / 32][1] |= u32::from(on) << (index % 32);
        }
    }
    ethtool_ioctl(&socket, name, &mut features)
}

fn ethtool_ioctl<T>(socket: &std::net::UdpSocket, link: &str, argument: &mut T) -> io::Result<()> {
    let mut request =
        Request { name: [0; LINK_NAME_BYTES], data: (&raw mut *argument).cast(), rest: [0; 16] };
    let bytes = link.as_bytes();
    request.name.get_mut(..bytes.len()).ok_or(io::ErrorKind::InvalidInput)?.copy_from_slice(bytes);
    // SAFETY: the kernel reads and writes the request and the argument behind it, both alive and as large as
    // the command in the argument's first word requires: each type above holds what the kernel returns for
    // `FEATURES_MAX`.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), SIOCETHTOOL as _, &raw mut request) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
