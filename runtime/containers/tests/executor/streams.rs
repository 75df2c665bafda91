//! Tests of a container's own streams and terminal, and of clients that attach to them.

use super::bench::{Bench, Claim, claims};
use rswarm_containers::executor::{AttachEnd, LogOptions, LogQuery, Mount};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::fd::OwnedFd;

pub const CLAIMS: &[Claim] = claims![
    attached_clients_write_to_standard_input,
    a_containers_own_terminal_is_attached_to,
    a_slow_client_is_disconnected,
    an_awaited_client_gets_all_output_and_slows_the_container_down,
    a_container_continues_without_its_awaited_client,
    a_terminal_has_a_type_and_is_the_console,
];

/// Attaches to a container. Returns the reading end of its output as well.
fn listen(bench: &Bench, id: &str) -> (rswarm_containers::executor::AttachHandle, std::io::PipeReader) {
    let (reader, writer) = std::io::pipe().unwrap();
    let error = OwnedFd::from(writer.try_clone().unwrap());
    let attached = bench.wait(bench.executor.attach(id, vec![writer.into(), error])).unwrap();
    (attached, reader)
}

fn attached_clients_write_to_standard_input(bench: &mut Bench) {
    let mut request = bench.request(&["echo"]);
    request.options.stdin = true;
    let id = bench.start(request).unwrap();
    bench.wait_for_output(&id, "ready");
    let (mut attached, mut reader) = listen(bench, &id);
    let mut input = File::from(attached.take_input().expect("its standard input"));
    input.write_all(b"one\n").unwrap();
    let mut response = [0; 8];
    reader.read_exact(&mut response).unwrap();
    assert_eq!(&response, b"got one\n");
    // A second client can attach and detach.
    let (mut other, mut also) = listen(bench, &id);
    File::from(other.take_input().unwrap()).write_all(b"two\n").unwrap();
    also.read_exact(&mut response).unwrap();
    assert_eq!(&response, b"got two\n");
    drop((other, also));
    bench.wait(bench.executor.close_stdin(&id)).unwrap();
    drop(input);
    match bench.wait(attached.wait()).unwrap() {
        AttachEnd::Exited(exit) => assert_eq!(exit.code, 5),
        AttachEnd::Lagging => panic!("nobody lags"),
    }
    let mut rest = String::new();
    reader.read_to_string(&mut rest).unwrap();
    assert_eq!(rest, "got two\nend\n");
    // The log contains the whole output too.
    assert_eq!(bench.output(&id), "ready\ngot one\ngot two\nend\n");
    // Without the option, standard input is empty.
    let request = bench.request(&["echo"]);
    let (code, output) = bench.run(request);
    assert_eq!((code, output.as_str()), (5, "ready\nend\n"));
}

fn a_containers_own_terminal_is_attached_to(bench: &mut Bench) {
    let mut request = bench.request(&["terminal"]);
    // External runtimes do not use rswarm's init, and a process that is PID 1 ignores Ctrl-C.
    let init = bench.config.runtime.is_none();
    request.tty = true;
    request.init = init;
    let id = bench.start(request).unwrap();
    bench.wait_for_output(&id, "24x80 on /dev/pts/0\r");
    let (mut attached, mut reader) = listen(bench, &id);
    let terminal = attached.take_input().expect("its terminal");
    let size = rustix::termios::Winsize { ws_row: 9, ws_col: 33, ws_xpixel: 0, ws_ypixel: 0 };
    rustix::termios::tcsetwinsize(&terminal, size).unwrap();
    let mut terminal = File::from(terminal);
    terminal.write_all(b"\n").unwrap();
    let mut received = Vec::new();
    while !String::from_utf8_lossy(&received).contains("9x33 on /dev/pts/0") {
        let mut buffer = [0; 64];
        let count = reader.read(&mut buffer).unwrap();
        assert!(count > 0, "it has ended");
        received.extend_from_slice(&buffer[..count]);
    }
    // Ctrl-C reaches the process.
    terminal.write_all(b"\x03").unwrap();
    let end = if init {
        (130, None)
    } else {
        bench.wait(bench.executor.kill(&id, 9)).unwrap();
        (137, Some(9))
    };
    match bench.wait(attached.wait()).unwrap() {
        AttachEnd::Exited(exit) => assert_eq!((exit.code, exit.signal), end),
        AttachEnd::Lagging => panic!("nobody lags"),
    }
}

fn a_slow_client_is_disconnected(bench: &mut Bench) {
    let mut request = bench.request(&["count", "200000"]);
    request.log_options = LogOptions { file_bytes_max: 4 << 20, files_max: 2, ..LogOptions::default() };
    let gate = bench.directory.path().join("gate");
    fs::create_dir(&gate).unwrap();
    request.args.splice(2..2, ["gated".into(), "/gate/open".into()]);
    request.mounts = vec![Mount::Bind { source: gate.clone(), target: "/gate".into(), readonly: true }];
    let id = bench.start(request).unwrap();
    let (mut attached, reader) = listen(bench, &id);
    fs::write(gate.join("open"), "").unwrap();
    assert_eq!(bench.wait(attached.wait()).unwrap(), AttachEnd::Lagging);
    drop(reader);
    assert_eq!(bench.wait(bench.executor.wait(&id)).unwrap().code, 0);
    let tail = bench.entries(&id, LogQuery { tail: Some(1), ..LogQuery::default() });
    assert_eq!(tail[0].text, b"199999");
}

fn an_awaited_client_gets_all_output_and_slows_the_container_down(bench: &mut Bench) {
    // More output than the pipe buffers and the log can hold.
    let mut request = bench.request(&["count", "200000"]);
    request.log_options = LogOptions { file_bytes_max: 64 << 10, files_max: 1, ..LogOptions::default() };
    request.options.awaits_listener = true;
    let id = bench.start(request).unwrap();
    let (mut attached, mut reader) = listen(bench, &id);
    let mut received = String::new();
    reader.read_to_string(&mut received).unwrap();
    assert!(received.lines().map(|line| line.parse::<u32>().unwrap()).eq(0..200_000), "something is missing");
    match bench.wait(attached.wait()).unwrap() {
        AttachEnd::Exited(exit) => assert_eq!(exit.code, 0),
        AttachEnd::Lagging => panic!("it is waited for"),
    }
}

fn a_terminal_has_a_type_and_is_the_console(bench: &mut Bench) {
    for (message, expected) in
        [(&["names"][..], "TERM=xterm"), (&["open", "/dev/console"][..], "/dev/console write ok")]
    {
        let mut request = bench.request(message);
        request.tty = true;
        let output = bench.succeeds(request);
        assert!(
            output.lines().any(|line| line.trim_end() == expected),
            "{expected} is missing from\n{output}"
        );
    }
}

fn a_container_continues_without_its_awaited_client(bench: &mut Bench) {
    let mut request = bench.request(&["echo"]);
    request.options.awaits_listener = true;
    let id = bench.start(request).unwrap();
    // A signal ends the wait for the first client.
    bench.wait(bench.executor.kill(&id, 18)).unwrap();
    assert_eq!(bench.wait(bench.executor.wait(&id)).unwrap().code, 5);
    assert_eq!(bench.output(&id), "ready\nend\n");
}
