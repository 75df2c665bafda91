//! Errors and warnings.

use crate::{assert_diagnostics, options, plan_with, with_args};

#[test]
fn an_error_names_its_line_and_the_fix() {
    for (line, fix) in [
        ("COPY. /app", "`COPY . /app`"),
        ("COPY ..", "`COPY . .`"),
        ("CMD[\"a\"]", "`CMD [\"a\"]`"),
        ("CPOY a b", "`COPY a b`"),
        ("wokdir /a", "`WORKDIR /a`"),
        ("  && make", "line 1, end it with `\\`"),
        ("cd /a", "put RUN before it"),
        ("COPY --form=a b c", "`--from`"),
        ("COPY --from a b c", "`--from=a`"),
        ("COPY --link --link b c", "twice"),
        ("COPY --from=$A b c", "`FROM $A AS source`"),
        ("COPY --from=7 b c", "no stage 7"),
        ("COPY --chmod=888 a b", "invalid mode"),
        ("COPY https://example.test/a b", "use ADD"),
        ("COPY a <<EOF\nEOF", "destination"),
        ("ADD --checksum=sha256:0 https://example.test/a b", "64 hexadecimal"),
        ("ADD --checksum=00 a b", "only to URLs"),
        ("ADD https://example.test/a.git?submodules=false b", "unsupported"),
        ("RUN --security=insecure a", "not supported"),
        ("RUN --device=gpu a", "not supported"),
        ("RUN --mount=type=cahce,target=/a a", "`cache`"),
        ("RUN --mount=taget=/a a", "`target`"),
        ("RUN --mount=target=/a,uid=1 a", "does not apply"),
        ("RUN --mount=type=cache a", "`target=PATH`"),
        ("RUN <<EOF\n EOF", "only `EOF`"),
        ("CMD [1]", "double quotes"),
        ("ENV A", "`ENV A=value`"),
        ("ENV A=b c", "quote values"),
        ("ENV A=b \\\nRUN c", "remove the `\\`"),
        ("ENV A=${B", "closing `}`"),
        ("USER ${B:?choose one}", "choose one"),
        ("ENV A=${B:0:1}", "unsupported modifier"),
        ("EXPOSE 9-8", "invalid port"),
        ("EXPOSE 80 # web", "own line"),
        ("HEALTHCHECK --interval=5 CMD a", "with a unit"),
        ("HEALTHCHECK curl a", "`CMD curl a`"),
        ("ONBUILD FROM a", "cannot be an ONBUILD trigger"),
        ("SHELL bash", "JSON array"),
        ("STOPSIGNAL SIGNOPE", "SIGTERM"),
        ("FROM a:$TAG", "`TAG` has no value"),
        ("FROM a AS 1st", "invalid stage name"),
    ] {
        assert_diagnostics(
            &plan_with(format!("FROM base\n{line}"), &options()).expect_err(line),
            &[(2, fix)],
        );
    }
}

#[test]
fn errors_are_reported_together_and_once() {
    let cases: &[(&[u8], &[_])] = &[
        (b"", &[(0, "FROM IMAGE")]),
        (b"RUN a\nRUN b", &[(1, "first FROM")]),
        (b"FORM a\nRUN b\n\nCOPY c", &[(1, "`FROM a`"), (4, "destination")]),
        (b"FROM a\nEXPOSE b\nVOLUME $C", &[(2, "port"), (3, "empty")]),
        (b"FROM a\nRUN caf\xe9", &[(2, "UTF-8")]),
        (b"FROM a\nRUN b \\ # c\n && d", &[(3, "move the comment")]),
        (b"# syntax=example/other\nname: a", &[(1, "frontend")]),
        (b"# escape=x\n# escape=`\nFROM a", &[(1, "backtick"), (2, "twice")]),
        (b"# check=error=true\nFROM a\nARG TOKEN", &[(3, "secret")]),
        (b"FROM x AS a\nCOPY --from=b . .\nFROM a AS b", &[(2, "b -> a -> b")]),
    ];
    for (file, expected) in cases {
        assert_diagnostics(&plan_with(file, &options()).unwrap_err(), expected);
    }
}

#[test]
fn warnings_can_be_skipped() {
    let file = "FROM a$B\nARG VERSION KEY_FILE\nENV API_KEY=a\n# check=skip=all\nARG TOKEN\nCMD ['a']";
    let given = with_args(&[("VERSON", "1"), ("http_proxy", "a"), ("SOURCE_DATE_EPOCH", "1")]);
    let expected = [(0, "`VERSION`?"), (1, "`B` is not defined"), (3, "API_KEY"), (6, "double quotes")];
    assert_diagnostics(&plan_with(file, &given).unwrap().warnings, &expected);
    let file = format!("# check=skip=UndefinedArgInFrom,SecretsUsedInArgOrEnv\n{file}");
    assert_diagnostics(&plan_with(file, &options()).unwrap().warnings, &[(7, "JSON")]);
}
