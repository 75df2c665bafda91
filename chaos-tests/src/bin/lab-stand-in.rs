//! A stub of the `rswarm` binary for testing the lab itself. It has the lab's hidden commands, a TCP client and
//! server, and a daemon that logs its requests and serves HTTP on the demo port.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    os::unix::net::{UnixListener, UnixStream},
    process::ExitCode,
    sync::atomic::AtomicBool,
    thread,
    time::Duration,
};

use rswarm_chaos::lab::{Lab, Options};

fn main() -> ExitCode {
    if let Some(code) = rswarm_chaos::lab::dispatch() {
        return code;
    }
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let result = run(&args);
    if let Err(error) = result {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run(args: &[&str]) -> Result<()> {
    match *args {
        ["answer", port] => serve_hostname(port),
        ["ask", address] => print_response(address),
        ["keep", path, text, ref options @ ..] => write_file(path, text, options),
        ["show", path] => {
            print!("{}", std::fs::read_to_string(path)?);
            Ok(())
        }
        ["clock"] => {
            let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
            println!("{}", now.as_secs());
            Ok(())
        }
        ["daemon", ..] => daemon(args),
        ["lab-up", base, name] => lab_up(base, name),
        ["--socket", socket, ref args @ ..] => client(socket, args),
        ["init" | "join" | "join-token" | "node" | "service", ..] => {
            client(&std::env::var("RSWARM_SOCKET")?, args)
        }
        _ => Err("usage: lab-stand-in answer PORT | ask ADDRESS:PORT | keep PATH TEXT | show PATH | clock | daemon … | init … | join …".into()),
    }
}

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Sends its hostname to every client that connects.
fn serve_hostname(port: &str) -> Result<()> {
    let listener = TcpListener::bind(("0.0.0.0", port.parse()?))?;
    loop {
        let (mut stream, _) = listener.accept()?;
        let name = nix::unistd::gethostname()?;
        // The client may have disconnected already.
        let _ = writeln!(stream, "{}", name.display());
    }
}

/// Prints the server's response, or fails within two seconds.
fn print_response(address: &str) -> Result<()> {
    let timeout = Duration::from_secs(2);
    let address: SocketAddr = address.parse()?;
    let mut stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    let mut output = String::new();
    stream.read_to_string(&mut output)?;
    print!("{output}");
    Ok(())
}

/// Writes a file and syncs it, unless told to leave it in the page cache. With `if-free`, fails if a process is
/// listening on that port.
fn write_file(path: &str, text: &str, options: &[&str]) -> Result<()> {
    if let ["if-free", port] = options {
        drop(TcpListener::bind(("0.0.0.0", port.parse()?))?);
    }
    let mut file = std::fs::File::create(path)?;
    file.write_all(text.as_bytes())?;
    if *options != ["in-memory"] {
        file.sync_all()?;
        std::fs::File::open(std::path::Path::new(path).parent().ok_or("no directory")?)?.sync_all()?;
    }
    Ok(())
}

/// Creates a lab of twenty nodes, and prints a line for each step.
fn lab_up(base: &str, name: &str) -> Result<()> {
    let options = Options {
        name: name.into(),
        base: base.into(),
        nodes: 20,
        daemon_command: Some(vec!["sleep".into(), "1000".into()]),
        ..Options::new(std::env::current_exe()?)
    };
    let mut lab = Lab::up_with(&options, &mut |_, message| println!("{message}"), &AtomicBool::new(false))?;
    lab.keep();
    Ok(())
}

/// Logs its own command line and those of its clients to standard error.
fn daemon(args: &[&str]) -> Result<()> {
    eprintln!("{}", args.join(" "));
    let socket = args.iter().skip_while(|arg| **arg != "--socket").nth(1).ok_or("--socket is missing")?;
    let socket = UnixListener::bind(socket)?;
    let http = TcpListener::bind(("0.0.0.0", 8080))?;
    thread::spawn(move || {
        for mut stream in http.incoming().flatten() {
            // The client may have disconnected already.
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
        }
    });
    loop {
        let (stream, _) = socket.accept()?;
        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line)?;
        eprint!("{line}");
    }
}

/// Sends its command line to the daemon, and prints a token where one is expected.
fn client(socket: &str, args: &[&str]) -> Result<()> {
    let mut stream = UnixStream::connect(socket)?;
    writeln!(stream, "{}", args.join(" "))?;
    match args {
        ["join-token", role, ..] => println!("token-of-a-{role}"),
        ["join", ..] if args.contains(&"wrong") => return Err("this token is wrong".into()),
        _ => {}
    }
    Ok(())
}
