//! Syntax, variables, and the image configuration.

use rswarm_dockerfile::apply_changes;
use serde_json::json;

use crate::{last_run, options, plan, plan_with};

#[test]
fn encodings_comments_and_continuations_do_not_change_the_command() {
    let utf16 = |bytes: fn(u16) -> [u8; 2]| {
        "\u{feff}FROM a\r\nRUN a b".encode_utf16().flat_map(bytes).collect::<Vec<_>>()
    };
    let files: &[&[u8]] = &[
        b"\xef\xbb\xbffrom a\r\n  run a \\ \r\nb\r\n",
        b"# caf\xe9\nFROM a\nRUN a \\\n  # comment \\\n\nb \\",
        b"#syntax = mirror.test:5000/docker/dockerfile:1-labs@sha256:00\n# ESCAPE=`\nFROM a\nRUN a `\nb",
        b"\n# escape=`\nFROM a\nRUN c\\\\\nRU\\\nN a b",
        &utf16(u16::to_le_bytes),
        &utf16(u16::to_be_bytes),
    ];
    for file in files {
        assert_eq!(last_run(plan_with(file, &options()).unwrap()).args, ["/bin/sh", "-c", "a b"]);
    }
}

#[test]
fn variables_expand_as_in_a_shell() {
    for (word, expected) in [
        ("$V-${V}x$U", "a.é.c-a.é.cx"),
        (r#"'$V' "$V '\a\"" \$V $"#, r#"$V a.é.c '\a" $V $"#),
        ("${E:-1},${E-2},${U-3},${U:-${U:-4}}", "1,,3,4"),
        ("${E:+1},${E+2},${U+3},${V:+4},${E?}", ",2,,4,"),
        ("${V#*.} ${V##*.} ${V%.*} ${V%%.*} ${V#x}", "é.c c a.é a a.é.c"),
        (r"${V/./-} ${V//./} ${V/.?/} ${V//.*/x} ${V##\*}", "a-é.c aéc a.c ax a.é.c"),
        (r"${PATH/\//x} $1a $$", "xbin a "),
    ] {
        assert_eq!(
            plan(&format!("ENV V=a.é.c E=\nLABEL l {word}")).config["Labels"]["l"],
            expected,
            "{word}"
        );
    }
}

#[test]
fn instructions_set_the_configuration() {
    for (body, key, expected) in [
        ("ENV A 1  2\nENV A=3 B=$A PATH=/a:$PATH\nARG C=4", "Env", json!(["PATH=/a:/bin", "A=3", "B=1  2"])),
        ("FROM scratch", "Env", json!(["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"])),
        (r#"LABEL "a b"="c d" e=f\ g"#, "Labels", json!({"a b": "c d", "e": "f g"})),
        ("ENTRYPOINT a", "Cmd", json!(null)),
        ("CMD [\"$b\"]\nENTRYPOINT a", "Cmd", json!(["$b"])),
        ("FROM x AS a\nCMD b\nFROM a\nENTRYPOINT c", "Cmd", json!(null)),
        ("SHELL [\"bash\", \"-ec\"]\nENTRYPOINT a $b", "Entrypoint", json!(["bash", "-ec", "a $b"])),
        ("ARG P='1-2/UDP 9:3'\nEXPOSE $P", "ExposedPorts", json!({"1/udp": {}, "2/udp": {}, "3/tcp": {}})),
        ("VOLUME /a\nVOLUME [\"/b c\"]", "Volumes", json!({"/a": {}, "/b c": {}})),
        ("WORKDIR a/b\nWORKDIR ../c d", "WorkingDir", json!("/a/c d")),
        ("USER ${U:-a}:b", "User", json!("a:b")),
        ("STOPSIGNAL SIGRTMIN+3", "StopSignal", json!("SIGRTMIN+3")),
        ("HEALTHCHECK none", "Healthcheck", json!({"Test": ["NONE"]})),
        ("HEALTHCHECK --retries=2 CMD [\"a\"]", "Healthcheck", json!({"Test": ["CMD", "a"], "Retries": 2})),
        (
            "HEALTHCHECK --timeout=1.5s2ms CMD a",
            "Healthcheck",
            json!({"Test": ["CMD-SHELL", "a"], "Timeout": 1_502_000_000}),
        ),
        ("ONBUILD RUN <<E\n$a\nE", "OnBuild", json!(["RUN <<E\n$a\nE"])),
    ] {
        assert_eq!(json!(plan(body).config)[key], expected, "{body}");
    }
}

#[test]
fn the_history_has_expanded_instructions() {
    for (body, expected) in [
        ("ARG A=1 B\nRUN a", "RUN |2 A=1 B= /bin/sh -c a"),
        ("CMD a", r#"CMD ["/bin/sh" "-c" "a"]"#),
        ("COPY --link --chown=1 a $PATH", "COPY --chown=1 a /bin"),
        ("ADD https://a:b@example.test/c .", "ADD https://xxxxx@example.test/c ."),
    ] {
        assert_eq!(plan(body).stages[0].steps.last().unwrap().created_by, expected);
    }
}

#[test]
fn changes_apply_together_or_not_at_all() {
    let mut config = plan("").config;
    apply_changes(&mut config, &["ENV A=$PATH".into(), "WORKDIR $A".into()]).unwrap();
    assert!(apply_changes(&mut config, &["USER a".into(), "RUN b".into()]).unwrap_err().contains("`RUN b`"));
    let expected =
        json!({"Env": ["PATH=/bin", "A=/bin"], "Cmd": ["sh"], "WorkingDir": "/bin", "Labels": null});
    assert_eq!(json!(config), expected);
}
