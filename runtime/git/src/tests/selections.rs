use super::git_server::GitServer;
use super::{assert_fails, fetch_selection, sh, start_server};
use crate::Revision::DefaultBranch;
use crate::{Commit, Remote, Selection, check_out};
use anyhow::Result;
use bytes::Bytes;
use std::fs;
use std::path::Path;
use tempfile::TempDir;

/// Reads a directory of a commit as a sync does.
struct Reader {
    remote: Remote,
    selection: Selection,
    commit: Commit,
    fetches: usize,
}

impl Reader {
    async fn open(remote: &Remote, path: &str) -> Self {
        let commit = fetch_path(remote, path).await.unwrap();
        let selection = Selection { path: path.into(), ..Selection::default() };
        Self { remote: remote.clone(), selection, commit, fetches: 1 }
    }

    /// Repeats `job` on a checkout until it uses no placeholder.
    async fn read<T>(&mut self, job: impl Fn(&Path) -> T) -> Result<T> {
        loop {
            let root = directory_with_access_times();
            let placeholders = check_out(&self.commit.files, root.path())?;
            let result = job(root.path());
            let used = placeholders.used();
            if used.is_empty() {
                return Ok(result);
            }
            assert!(!used.are_fetched(&self.commit.files));
            self.selection.needed.add(&used)?;
            let packs = self.commit.packs.clone();
            self.commit =
                fetch_selection(&self.remote, &DefaultBranch, None, &mut self.selection, &packs).await?;
            self.fetches += 1;
            assert!(used.are_fetched(&self.commit.files));
        }
    }

    async fn text(&mut self, path: &str) -> Option<String> {
        self.read(|root| fs::read_to_string(root.join(path)).ok()).await.unwrap()
    }
}

fn directory_with_access_times() -> TempDir {
    tempfile::tempdir_in("/dev/shm").unwrap()
}

async fn fetch_path(remote: &Remote, path: &str) -> Result<Commit> {
    let mut selection = Selection { path: path.into(), ..Selection::default() };
    fetch_selection(remote, &DefaultBranch, None, &mut selection, &Bytes::new()).await
}

/// A commit that exceeds the limits on both the number and the size of files, outside `stacks`.
fn commit_monorepo(server: &GitServer) {
    sh(
        server,
        "mkdir many media; head -c 2M /dev/urandom >media/photo; truncate -s 70M media/video
        cd many; seq 16000 | xargs touch",
    );
    server.commit(&[("stacks/shop/compose.yaml", "shop"), ("common/a/b/base.yaml", "base")]).unwrap();
}

#[tokio::test]
async fn limits_apply_to_the_selection_whatever_the_server_allows() {
    const FILTER: (&str, &str) = ("uploadpack.allowFilter", "true");
    const ANY_OBJECT: (&str, &str) = ("uploadpack.allowAnySHA1InWant", "true");
    const NO_BLOB_FILTER: (&str, &str) = ("uploadpackfilter.blob:none.allow", "false");
    const NO_SIZE_FILTER: (&str, &str) = ("uploadpackfilter.blob:limit.allow", "false");
    let Some((server, remote)) = start_server() else { return };
    commit_monorepo(&server);

    // The cases of the original protocol come last, because the server does not return from it.
    for (version, settings, is_partial) in [
        (2, &[][..], false),
        (2, &[FILTER], true),
        (2, &[FILTER, NO_BLOB_FILTER], false),
        (2, &[FILTER, NO_SIZE_FILTER], true),
        (0, &[FILTER], false),
        (0, &[FILTER, ANY_OBJECT], true),
    ] {
        if version == 0 {
            server.disable_version_2();
        }
        for (name, value) in settings {
            server.git(&["config", name, value]).unwrap();
        }
        let sent_before = server.sent_bytes();

        let mut reader = Reader::open(&remote, "/stacks/").await;
        assert_eq!(reader.text("stacks/shop/compose.yaml").await.unwrap(), "shop");
        assert_eq!(reader.fetches, 1);
        assert_eq!(reader.text("stacks/shop/../../common/a/b/base.yaml").await.unwrap(), "base");

        // Nothing is downloaded twice, and the photo only if the server insists.
        let sent = server.sent_bytes() - sent_before;
        let expected = if is_partial { 0..1 << 20 } else { 2 << 20..4 << 20 };
        assert!(expected.contains(&sent), "{sent} bytes with version {version} and {settings:?}");
        for (name, _) in settings {
            server.git(&["config", "--unset", name]).unwrap();
        }
    }
}

#[tokio::test]
async fn a_selection_that_is_too_large_is_rejected_with_the_cause_and_the_fix() {
    let Some((server, remote)) = start_server() else { return };
    commit_monorepo(&server);
    server.allow_partial_clones().unwrap();
    assert_fails(fetch_path(&remote, "").await, "limit of 5000 files; narrow --path");
    assert_fails(fetch_path(&remote, "many").await, "limit of 5000 files; narrow --path");
    assert_fails(fetch_path(&remote, "media").await, "`media/video` is the largest file");
}

#[tokio::test]
async fn a_download_that_is_too_large_is_rejected_with_the_fix() {
    let Some((server, remote)) = start_server() else { return };
    server.git(&["config", "core.compression", "0"]).unwrap();
    sh(&server, "mkdir media; truncate -s 101M media/video");
    server.commit(&[("stacks/compose.yaml", "shop")]).unwrap();
    assert_fails(fetch_path(&remote, "stacks").await, "100 MiB; the server sends whole commits");

    server.allow_partial_clones().unwrap();
    assert_fails(fetch_path(&remote, "").await, "100 MiB; select the directory of the stacks with --path");
    assert_fails(fetch_path(&remote, "media").await, "limit of 20 MiB; narrow --path");
    fetch_path(&remote, "stacks").await.unwrap();

    server.set_failing_filters(true);
    assert_fails(fetch_path(&remote, "stacks").await, "500 Internal Server Error");
    server.remove(&["media"]).unwrap();
    fetch_path(&remote, "stacks").await.unwrap();
}

#[tokio::test]
async fn a_checkout_with_placeholders_answers_like_the_work_tree() {
    type Question = fn(&Path) -> String;
    let Some((server, remote)) = start_server() else { return };
    server.allow_partial_clones().unwrap();
    server.commit(&[("stacks/compose.yaml", ""), ("a/b/file", "text"), ("top", "1"), ("empty", "")]).unwrap();
    sh(&server, "chmod +x top; ln -s a/b link; ln -s nowhere dangling; ln -s ../a/b/file stacks/link");
    server.commit(&[]).unwrap();

    let questions: [Question; 4] = [
        |path| format!("{:?}", fs::read(path)),
        |path| format!("{:?}", fs::metadata(path).map(|metadata| metadata.is_dir())),
        |path| format!("{:?}", fs::read_link(path)),
        |path| {
            let entries = fs::read_dir(path).into_iter().flatten().flatten();
            let entries = entries.filter(|entry| entry.file_name() != ".git");
            let mut entries: Vec<_> =
                entries.map(|entry| (entry.file_name(), entry.file_type().unwrap().is_dir())).collect();
            entries.sort();
            format!("{entries:?}")
        },
    ];
    // A path through a link selects nothing, so that everything is fetched on demand.
    for selected in ["stacks", "link"] {
        let first = fetch_path(&remote, selected).await.unwrap();
        for path in
            ". a a/b/file a/absent absent top top/x empty link link/file dangling stacks/link".split(' ')
        {
            for question in questions {
                let selection = Selection { path: selected.into(), ..Selection::default() };
                let mut reader =
                    Reader { remote: remote.clone(), selection, commit: first.clone(), fetches: 1 };
                let answer = reader.read(|root| question(&root.join(path))).await.unwrap();
                assert_eq!(answer, question(&server.directory().join(path)), "{path}");
            }
        }
    }
}

#[tokio::test]
async fn a_reader_that_stops_at_each_missing_file_needs_few_fetches() {
    let Some((server, remote)) = start_server() else { return };
    server.allow_partial_clones().unwrap();
    sh(&server, "for n in $(seq 500); do mkdir base$n; echo $n >base$n/file; done");
    server.commit(&[("stacks/compose.yaml", "")]).unwrap();

    let mut reader = Reader::open(&remote, "stacks").await;
    let is_intact = |root: &Path, number| {
        fs::read_to_string(root.join(format!("base{number}/file")))
            .is_ok_and(|text| text == format!("{number}\n"))
    };
    assert!(reader.read(|root| (1..=500).all(|number| is_intact(root, number))).await.unwrap());
    assert!(reader.fetches <= 8, "{} fetches", reader.fetches);
}
