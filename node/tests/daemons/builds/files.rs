//! The files that end up in an image, and those that must not.

use std::fs;
use std::rc::Rc;

use super::image::Image;
use super::project::assert_failed;
use super::{Project, on_manager};
use crate::image_kit::{Layer, gzip};

/// An image for [`CHANGES`].
const ORIGINAL: &str = "FROM base
    COPY probe /bin/
    WORKDIR /d
    RUN mkdir removed emptied renamed to-file && for f in */; do echo old >$f/old; done && : >file && : >to-directory";
/// Each kind of change that a layer has to express.
const CHANGES: &str = "rm -r file removed emptied to-*; mkdir emptied to-directory; : >emptied/new; : >to-file; \
    mv renamed moved; chmod 4750 moved/old; echo x >one; chown 5:6 one; ln one two; probe setcap one";

#[test]
fn images_contain_exactly_the_intended_files() {
    on_manager(&[
        dockerignore_selects_the_files,
        run_preserves_deletions_hard_links_and_capabilities,
        commit_preserves_deletions_hard_links_and_capabilities,
        sources_never_resolve_on_the_host,
        destinations_resolve_inside_the_image,
        archives_unpack_inside_the_image,
    ]);
}

fn dockerignore_selects_the_files(project: &Project<'_>) {
    for (patterns, ignored, sent) in [
        ("foo", "foo", "a/foo"),
        ("/foo/", "foo/x", "a/foo"),
        ("**/foo", "foo a/foo", "afoo"),
        ("*.md !README.md", "a.md", "README.md d/a.md"),
        ("* !src", "lib/src", "src/a/b"),
        ("* !**/*.py", "d/a.txt", "d/a.py"),
        ("a !a/b a/b/c", "a/x a/b/c/e", "a/b/d"),
        ("!keep keep", "keep", "other"),
        ("docs/**/*.txt **.log foo/**", "docs/a.txt d/a.log foo/x", "docs/a.md"),
    ] {
        let project = Project::new(project.node);
        ignored.split(' ').chain(sent.split(' ')).for_each(|path| project.write(path, path));
        project.write(".dockerignore", format!("{patterns} Dockerfile .dockerignore").replace(' ', "\n"));
        project.build("", "FROM scratch\nCOPY . /");
        let image = project.image();
        let files = image.files.iter().filter(|(_, file)| file.kind.is_file()).map(|(path, _)| path.as_str());
        assert_eq!(files.collect::<Vec<_>>().join(" "), sent, "{patterns}");
        assert_eq!(image.files.contains_key("foo"), patterns.contains("foo/**"), "{patterns}");
    }
    project.sh("touch a b; echo a >.dockerignore; echo b >Dockerfile.dockerignore").success();
    project.build("", "FROM scratch\nCOPY ? /out/");
    assert_eq!(project.image().below("out"), ["a"]);
}

fn run_preserves_deletions_hard_links_and_capabilities(project: &Project<'_>) {
    project.add_probe();
    let changed = format!("{ORIGINAL}\nRUN {CHANGES}\nRUN test ! -e file -a ! -e emptied/old -a one -ef two");
    project.build("", &changed);
    assert_changed(&project.image());
    project.build("--gzip", &format!("{changed}\nFROM scratch\nCOPY --from=0 /d /d"));
    assert_changed(&project.image());
}

fn commit_preserves_deletions_hard_links_and_capabilities(project: &Project<'_>) {
    project.add_probe();
    let original = project.build("", ORIGINAL).reference;
    let flags = "--cap-add SETFCAP --secret key --mount type=volume,target=/volume";
    project.sh("echo hidden | rswarm secret create key -").success();
    project.create_service("job", &format!("{flags} {original} sleep 600"));
    let script = format!(
        "rswarm exec job sh -ec '{CHANGES}; : >/volume/data'
        rswarm commit --change 'LABEL saved=yes' job.1 app
        rswarm exec job sh -c true"
    );
    project.sh(&script).success();
    let image = project.image();
    assert_changed(&image);
    assert_eq!(image.config["config"]["Labels"]["saved"], "yes");
    assert_eq!([image.below("volume"), image.below("run/secrets")].concat(), [""; 0]);
}

#[track_caller]
fn assert_changed(image: &Image) {
    assert_eq!(
        image.below("d").join(" "),
        "emptied emptied/new moved moved/old one to-directory to-file two"
    );
    assert_eq!((image.text("d/moved/old"), image.files["d/moved/old"].mode), ("old\n", 0o4750));
    assert!(image.files["d/to-directory"].kind.is_dir() && image.files["d/to-file"].kind.is_file());
    let one = &image.files["d/one"];
    assert!(Rc::ptr_eq(one, &image.files["d/two"]), "the hard link was lost");
    assert_eq!((one.owner, one.capabilities.get(..6)), ((5, 6), Some(&[1, 0, 0, 2, 0, 4][..])));
}

/// Runs `action` with the path of a directory outside of the context, which must remain as it is.
fn with_host_directory(project: &Project<'_>, action: impl FnOnce(&str)) {
    let directory = project.home.join("host");
    project.write("../host/canary", "canary:x:77:77::/:\n");
    action(directory.to_str().unwrap());
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
    assert_eq!(fs::read_to_string(directory.join("canary")).unwrap(), "canary:x:77:77::/:\n");
}

fn sources_never_resolve_on_the_host(project: &Project<'_>) {
    with_host_directory(project, |host| {
        project.sh(&format!("ln -s {host} absolute; ln -s ../host relative")).success();
        let links = "FROM base AS links\nCOPY --exclude=Dockerfile . /";
        project.build("", links);
        assert_eq!(project.image().text("absolute"), host);
        for instructions in [
            "COPY ../host/canary /",
            "COPY absolute/canary /",
            "COPY relative/canary /",
            "COPY --from=links absolute/canary /",
            "RUN --mount=source=absolute,target=/m cat /m/canary",
            "RUN --mount=from=links,source=absolute,target=/m cat /m/canary",
            "RUN --mount=type=cache,from=links,source=absolute,target=/m cat /m/canary",
            "RUN ln -sf /absolute/canary /etc/passwd\nCOPY --chown=canary:0 Dockerfile /",
        ] {
            let output = project.try_build("", &format!("{links}\nFROM links\n{instructions}"));
            assert_failed(&output, &[&format!("Dockerfile:{}", 3 + instructions.lines().count())]);
        }
    });
}

fn destinations_resolve_inside_the_image(project: &Project<'_>) {
    with_host_directory(project, |host| {
        project.write("file", "new");
        let dockerfile = format!(
            "FROM base
            RUN mkdir -p {host} && ln -s {host} /absolute && ln -s {}{host} /relative
            COPY file /absolute/canary
            COPY file /relative/
            WORKDIR /absolute/directory
            RUN --mount=type=cache,target=/absolute/cache --mount=source=file,target=/relative/bind true",
            "../".repeat(20)
        );
        project.build("", &dockerfile);
        assert_eq!(project.image().below(&host[1..]), ["canary", "directory", "file"]);
    });
}

fn archives_unpack_inside_the_image(project: &Project<'_>) {
    let dockerfile = "FROM scratch\nADD archive /out/";
    project.write("archive", gzip(&Layer::new().file("a/b", "text").end()));
    project.build("", dockerfile);
    assert_eq!(project.image().text("out/a/b"), "text");
    with_host_directory(project, |host| {
        for archive in [
            Layer::new().file("../x", "new"),
            Layer::new().pax("path", format!("{}{host}/x", "../".repeat(20)).as_bytes()).file("x", "new"),
            Layer::new().symlink("link", host).file("link/canary", "new"),
            Layer::new().hard_link("link", &format!("{host}/canary")),
        ] {
            project.write("archive", archive.end());
            let output = project.try_build("", dockerfile);
            // Rejecting an entry is as safe as confining it.
            if output.code != 0 {
                assert_failed(&output, &["Dockerfile:2"]);
                continue;
            }
            for (path, file) in &project.image().files {
                assert!(!path.contains("..") && !file.content.starts_with(b"canary"), "{path}");
            }
        }
    });
}
