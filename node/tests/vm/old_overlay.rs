//! A new volume with the files of an image, on a distribution's own kernel: before Linux 6.8, overlayfs takes the
//! image's layers in another form.

use rswarm_containers::volume::VolumeStore;
use rswarm_control::model::VolumeSpec;
use std::error::Error;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

/// The subcommand of this test binary that runs in the guest.
pub const GUEST_COMMAND: &str = "fill-a-volume";
/// More layers than the kernel accepts in the form of Linux 6.8 before it refuses that form.
const LAYERS: usize = 100;

pub fn fills_volumes() -> Result<(), String> {
    let mut machine = super::machine(&["/bin/story", GUEST_COMMAND])?;
    machine.programs = vec![(super::test_binary()?, "story".into())];
    machine.modules = vec!["overlay".into()];
    let result = machine.run(super::TIMEOUT, |line| println!("  {line}")).map_err(super::format_error)?;
    if result.code == 0 { Ok(()) } else { Err(format!("the guest exited with {}", result.code)) }
}

/// The command that runs inside the machine.
pub fn guest_main() -> Result<(), Box<dyn Error>> {
    let layers: Vec<PathBuf> = (0..LAYERS).map(|number| format!("/tmp/{number:0>64}/fs").into()).collect();
    for (number, layer) in layers.iter().enumerate() {
        fs::create_dir_all(layer.join("srv"))?;
        fs::write(layer.join("srv").join(number.to_string()), "")?;
    }
    let volumes = Arc::new(VolumeStore::open("/tmp/volumes".into(), "/tmp/mounts".into())?);
    let (path, _hold) =
        volumes.prepare_volume("data", &VolumeSpec::default(), ("c1", "/srv"), Some(&layers), (0, 0))?;
    match fs::read_dir(path)?.count() {
        LAYERS => Ok(()),
        files => Err(format!("the volume has {files} files of {LAYERS} layers").into()),
    }
}
