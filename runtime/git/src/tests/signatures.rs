use super::{assert_fails, fetch, fetch_selection, start_server};
use crate::Revision::{DefaultBranch, Tag};
use crate::Selection;
use bytes::Bytes;
use std::fs;
use std::process::Command;

#[tokio::test]
async fn only_an_allowed_signature_on_the_commit_or_its_tag_is_accepted() {
    let Some((server, remote)) = start_server() else { return };
    let git = |line: &str| server.git(&Vec::from_iter(line.split(' '))).unwrap();
    let branch = async |signers: &str| fetch(&remote, &DefaultBranch, Some(signers)).await;
    git("config gpg.format ssh");
    let mut signer = String::new();
    for (kind, bits) in [("rsa", "2048"), ("ecdsa", "256"), ("ecdsa", "384"), ("ed25519", "256")] {
        let key = format!("{}/../{kind}{bits}", server.directory().display());
        if Command::new("ssh-keygen").args(["-N", "", "-t", kind, "-b", bits, "-f", &key]).output().is_err() {
            return rswarm_testing::skip_missing_program!("ssh-keygen is not installed");
        }
        git(&format!("config user.signingkey {key}"));
        git("commit --allow-empty -S -m original");
        assert_fails(
            branch(&signer).await,
            if signer.is_empty() { "no key" } else { "not an allowed signer" },
        );
        signer = format!("ann@example.org {}", fs::read_to_string(key + ".pub").unwrap());
        branch(&signer).await.unwrap();

        let altered = git("cat-file commit HEAD").replace("original", "altered") + "\n";
        fs::write(server.directory().join("../altered"), altered).unwrap();
        git(&format!("reset {}", git("hash-object -w -t commit ../altered")));
        assert_fails(branch(&signer).await, "signature is invalid");
    }

    git("commit --allow-empty -S -m signed");
    let with_options = |options: &str| signer.replacen(' ', &format!(" {options} "), 1);
    branch(&with_options(r#"namespaces="file,git",valid-after="202001011200Z""#)).await.unwrap();
    for (options, error) in [
        (r#"valid-before="20200101""#, "has expired"),
        (r#"namespaces="file""#, "no key"),
        ("cert-authority", "line 1: the option `cert-authority` is not supported"),
    ] {
        assert_fails(branch(&with_options(options)).await, error);
    }

    let id = server.commit(&[]).unwrap();
    assert_fails(branch(&signer).await, &format!("commit {id} by Ann <ann@example.org> is rejected"));
    let tag = async || fetch(&remote, &Tag("v*".into()), Some(&signer)).await;
    git("tag -s -m release v1");
    assert_eq!(tag().await.unwrap().id, id);

    server.allow_partial_clones().unwrap();
    let partial = async |revision| {
        let mut selection = Selection { path: "stacks".into(), ..Selection::default() };
        fetch_selection(&remote, &revision, Some(&signer), &mut selection, &Bytes::new()).await
    };
    assert_eq!(partial(Tag("v*".into())).await.unwrap().id, id);
    assert_fails(partial(DefaultBranch).await, "not signed");

    git("update-ref refs/tags/v2 refs/tags/v1");
    assert_fails(tag().await, "signed under the name v1");
}
