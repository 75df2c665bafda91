//! RUN, COPY and ADD.

use rswarm_dockerfile::{CopySource, Mount, Operation, Permissions, Sharing, Source};

use crate::{last_operation, last_run, plan};

#[test]
fn heredocs_become_scripts_or_are_left_to_the_shell() {
    assert_eq!(last_run(plan("RUN <<-E\n\t# $a \\\n\n\tE")).args[2], "# $a \\\n\n");
    for command in ["cat <<A 3<< 'B'\na\nA\nb\nB", "echo ' <<A ' <<<b $((1 << 2))", "[ -f a ]"] {
        assert_eq!(last_run(plan(&format!("RUN {command}"))).args[2], command);
    }
    let run = last_run(plan("RUN <<../E\n#!/bin/a\n../E"));
    assert_eq!(run.args[2], "/dev/pipes/E");
    assert_eq!(run.mounts, [Mount::Script { target: "/dev/pipes/E".into(), content: "#!/bin/a\n".into() }]);
}

#[test]
fn mounts_get_their_defaults() {
    let root = |mode| Permissions { uid: 0, gid: 0, mode };
    let secret = |target: Option<&str>, env: Option<&str>, required| Mount::Secret {
        id: "a".into(),
        target: target.map(Into::into),
        env: env.map(Into::into),
        required,
        permissions: root(0o400),
    };
    let bind = |from, source: &str, writable| Mount::Bind {
        target: "/w".into(),
        from,
        source: source.into(),
        writable,
    };
    for (flag, expected) in [
        ("target=.", bind(Source::Context(String::new()), ".", false)),
        ("from=scratch,src=../a,rw", bind(Source::Scratch, "a", true)),
        ("type=tmpfs,dst=$PATH,size=2k", Mount::Tmpfs { target: "/bin".into(), size_bytes: Some(2048) }),
        ("type=secret,id=a", secret(Some("/run/secrets/a"), None, false)),
        ("type=secret,target=a,required", secret(Some("/w/a"), None, true)),
        ("type=secret,id=a,env=A", secret(None, Some("A"), false)),
        (
            "type=ssh",
            Mount::Ssh {
                id: "default".into(),
                target: "/run/buildkit/ssh_agent.0".into(),
                required: false,
                permissions: root(0o600),
            },
        ),
        (
            "type=cache,target=\"/a b/\",sharing=locked,uid=7",
            Mount::Cache {
                target: "/a b".into(),
                id: "/a b".into(),
                from: Source::Scratch,
                source: ".".into(),
                sharing: Sharing::Locked,
                readonly: false,
                permissions: Permissions { uid: 7, ..root(0o755) },
            },
        ),
    ] {
        assert_eq!(last_run(plan(&format!("WORKDIR /w\nRUN --mount={flag} a"))).mounts, [expected]);
    }
}

#[test]
fn sources_are_classified_and_paths_are_normalized() {
    let path = |pattern: &str, unpack| CopySource::Path { pattern: pattern.into(), unpack };
    let heredoc = |content: &str| CopySource::Heredoc { name: "E".into(), content: content.into() };
    let url = CopySource::Url { url: "http://a.test/b".into(), checksum: None, unpack: false };
    let git =
        CopySource::Git { url: "git@a.test:b#v1".into(), checksum: Some("ab".into()), keep_git_dir: true };
    for (line, source, destination) in [
        ("COPY ./ .", path(".", false), "/w/"),
        ("COPY ../../a/./*.c ../../b/", path("a/*.c", false), "/b/"),
        ("COPY --parents ./a/./b /", path("a/./b", false), "/"),
        (r#"ADD ["a b", "c d"]"#, path("a b", true), "/w/c d"),
        ("ADD --unpack=false github.com/a/b /c/.", path("github.com/a/b", false), "/c/"),
        ("ADD http://a.test/b /c", url, "/c"),
        ("ADD --keep-git-dir git@a.test:b?ref=v1&commit=ab /c", git, "/c"),
        ("COPY <<E /c\n'$PATH' \"\\$A\nE", heredoc("'/bin' \"$A\n"), "/c"),
        ("COPY <<-\"E\" /c\n\t$PATH\nE", heredoc("$PATH\n"), "/c"),
    ] {
        let Operation::Copy(copy) = last_operation(plan(&format!("WORKDIR /w\n{line}"))) else {
            panic!("{line}")
        };
        assert_eq!((copy.sources, copy.destination.as_str()), (vec![source], destination));
    }
}
