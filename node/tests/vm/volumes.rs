//! Volumes on file servers. The servers run on this machine; the kernel of a virtual machine mounts their
//! files for a container, which reads them and writes others.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rswarm_netoverlay::device::link::Links;
use rswarm_netoverlay::device::netns::Netns;
use std::error::Error;
use std::fs;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::power::rswarm;

/// The subcommand of this test binary that runs in the guest; volumes follow as arguments.
pub const GUEST_COMMAND: &str = "use-volumes";
/// The address of a virtual machine in QEMU's network, and that of this machine in it.
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 15);
const HOST: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 2);
/// How long a server may take to listen.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

const SERVER_FILE: &str = "from-the-server";
const CONTAINER_FILE: &str = "from-the-container";

struct ServerKind {
    name: &'static str,
    program: &'static str,
    package: &'static str,
    /// The program's arguments, where `{dir}` is a directory for the server, and `{port}` its port.
    arguments: &'static [&'static str],
    /// The contents of the file `{dir}/conf`.
    settings: &'static str,
    /// The options of a volume on the server.
    volume: [&'static str; 3],
    /// Kernel modules for these volumes. The virtual machine cannot load them on demand.
    modules: &'static [&'static str],
}

const SERVER_KINDS: [ServerKind; 2] = [
    ServerKind {
        name: "nfs",
        program: "ganesha.nfsd",
        package: "nfs-ganesha-vfs",
        arguments: &["-F", "-f", "{dir}/conf", "-L", "{dir}/log", "-p", "{dir}/pid"],
        settings: "
            NFS_CORE_PARAM {
                NFS_Port = {port}; Bind_addr = 127.0.0.1; Protocols = 4; Enable_NLM = false; Enable_RQUOTA = false;
            }
            NFSV4 { Graceless = true; RecoveryRoot = \"{dir}\"; }
            EXPORT_DEFAULTS { SecType = sys; Squash = No_Root_Squash; PrivilegedPort = false; }
            EXPORT { Export_Id = 1; Path = \"{dir}/files\"; Pseudo = \"/files\"; Access_Type = RW; FSAL { Name = VFS; } }
        ",
        volume: ["type=nfs", "device=:/files", "o=addr={host},nfsvers=4.2,port={port}"],
        modules: &["nfsv4"],
    },
    ServerKind {
        name: "cifs",
        program: "smbd",
        package: "samba",
        arguments: &["--foreground", "--configfile={dir}/conf"],
        settings: "
            [global]
            interfaces = 127.0.0.1
            bind interfaces only = yes
            smb ports = {port}
            server role = standalone server
            map to guest = bad user
            guest account = root
            log file = {dir}/log
            pid directory = {dir}
            lock directory = {dir}
            state directory = {dir}
            cache directory = {dir}
            private dir = {dir}
            ncalrpc dir = {dir}/ncalrpc
            disable spoolss = yes
            [files]
            path = {dir}/files
            guest ok = yes
            read only = no
        ",
        volume: ["type=cifs", "device=//{host}/files", "o=username=nobody,password=none,port={port}"],
        modules: &["cifs", "cmac", "sha512_generic", "aesni_intel", "ctr", "ccm", "gcm"],
    },
];

/// A running server, which is stopped when dropped.
struct Server {
    process: Child,
    directory: tempfile::TempDir,
    port: u16,
}

impl Drop for Server {
    fn drop(&mut self) {
        // The server may have exited already. On SIGTERM it stops its child processes too.
        if let Ok(pid) = i32::try_from(self.process.id()) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
        }
        let _ = self.process.wait();
    }
}

impl Server {
    /// Starts a server; `None` if it is not installed.
    fn start(kind: &ServerKind) -> Result<Option<Self>, Box<dyn Error>> {
        let directory = tempfile::tempdir()?;
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
        let fill = |text: &str| expand_placeholders(text, directory.path(), port);
        fs::create_dir(directory.path().join("files"))?;
        fs::write(directory.path().join("files").join(SERVER_FILE), SERVER_FILE)?;
        fs::write(directory.path().join("conf"), fill(kind.settings))?;
        let mut command = Command::new(kind.program);
        command.args(kind.arguments.iter().map(|arg| fill(arg))).stdin(Stdio::null()).stdout(Stdio::null());
        let process = match command.spawn() {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            started => started?,
        };
        let mut server = Self { process, directory, port };
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        while TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err() {
            if let Some(status) = server.process.try_wait()? {
                return Err(format!("{} exited with {status}", kind.program).into());
            }
            if Instant::now() > deadline {
                return Err(format!("{} does not listen", kind.program).into());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(Some(server))
    }
}

fn expand_placeholders(text: &str, directory: &Path, port: u16) -> String {
    let directory = directory.display().to_string();
    text.replace("{dir}", &directory)
        .replace("{port}", &port.to_string())
        .replace("{host}", &HOST.to_string())
}

pub fn on_servers() -> Result<(), String> {
    serve().map_err(|error| error.to_string())
}

fn serve() -> Result<(), Box<dyn Error>> {
    let mut machine = super::machine(&["/bin/story", GUEST_COMMAND])?;
    machine.programs.push((super::test_binary()?, "story".into()));
    machine.is_networked = true;
    let mut servers = Vec::new();
    for kind in &SERVER_KINDS {
        let Some(server) = Server::start(kind)? else {
            rswarm_testing::skip_missing_program!(
                "{} is not installed (Debian's package {})",
                kind.program,
                kind.package
            );
            continue;
        };
        let volume =
            kind.volume.map(|option| expand_placeholders(option, server.directory.path(), server.port));
        machine.command.extend([kind.name.to_owned()].into_iter().chain(volume));
        machine.modules.extend(kind.modules.iter().map(|name| (*name).to_owned()));
        servers.push((kind.name, server));
    }
    if servers.is_empty() {
        return Ok(());
    }
    let result = machine.run(super::TIMEOUT, |line| println!("  {line}")).map_err(super::format_error)?;
    if result.code != 0 {
        for (name, server) in &servers {
            println!(
                "{name}: {}",
                fs::read_to_string(server.directory.path().join("log")).unwrap_or_default()
            );
        }
        return Err(format!("the guest exited with {}", result.code).into());
    }
    for (name, server) in servers {
        let files = server.directory.path().join("files");
        for file in [SERVER_FILE, CONTAINER_FILE] {
            let found =
                fs::read_to_string(files.join(file)).map_err(|error| format!("{name}: {file}: {error}"))?;
            if found != file {
                return Err(format!("{name}: {file} holds {found:?}").into());
            }
        }
    }
    Ok(())
}

/// The command that runs inside the machine. Each volume is a name and three options.
pub fn guest_main(volumes: &[String]) -> Result<(), Box<dyn Error>> {
    volumes.chunks(4).try_for_each(check_volume)
}

/// Reads the server's file in a container, writes another, and removes the volume.
fn check_volume(volume: &[String]) -> Result<(), Box<dyn Error>> {
    let [name, options @ ..] = volume else { return Err("no volume".into()) };
    if !Path::new("/run/rswarm").exists() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let links = Links::open(&Netns::current()?)?;
            links.ensure_address("eth0", ADDRESS.into(), 24).await?;
            links.set_up("eth0").await
        })?;
        run_logged(&["init", "--advertise-addr", &ADDRESS.to_string()])?;
    }
    let options = options.iter().flat_map(|option| ["--opt", option]);
    run_logged(&["volume", "create"].into_iter().chain(options).chain([name.as_str()]).collect::<Vec<_>>())?;
    let mount = format!("source={name},target=/srv");
    let deadline_flags = ["--update-progress-deadline", "200s", "rswarm/demo"];
    run_logged(&[&["service", "create", "--name", name, "--mount", &mount][..], &deadline_flags].concat())?;
    let task = format!("{name}.1:/srv");
    run_logged(&["cp", &format!("{task}/{SERVER_FILE}"), "/tmp/word"])?;
    if fs::read_to_string("/tmp/word")? != SERVER_FILE {
        return Err(format!("{name}: the container reads something else").into());
    }
    fs::write(Path::new("/tmp").join(CONTAINER_FILE), CONTAINER_FILE)?;
    run_logged(&["cp", &format!("/tmp/{CONTAINER_FILE}"), &task])?;
    // Other options roll out without `volume rm`.
    let [kind, device, settings] = &volume[1..] else { return Err("a volume has three options".into()) };
    let changed = format!("{mount},volume-opt={kind},volume-opt={device},\"volume-opt={settings},ro\"");
    run_logged(&["service", "update", "--mount-add", &changed, name])?;
    run_logged(&["cp", &format!("{task}/{CONTAINER_FILE}"), "/tmp/word"])?;
    if rswarm(&["cp", "/tmp/word", &task]).is_ok() {
        return Err(format!("{name}: the option `ro` has no effect").into());
    }
    run_logged(&["service", "rm", name])?;
    run_logged(&["volume", "rm", name])?;
    Ok(())
}

/// Runs a command, and prints it first, because the machine may fail during the command.
fn run_logged(args: &[&str]) -> Result<String, Box<dyn Error>> {
    println!("rswarm {}", args.join(" "));
    rswarm(args)
}
