use super::{assert_fails, fetch, sh, start_server};
use crate::Revision::{Branch, DefaultBranch, Tag};
use crate::{Remote, check_out};
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};

#[tokio::test]
async fn both_protocols_follow_branches_tags_and_force_pushes() {
    for is_original in [false, true] {
        let Some((server, remote)) = start_server() else { return };
        if is_original {
            server.disable_version_2();
        }
        let git = |line: &str| server.git(&Vec::from_iter(line.split(' '))).unwrap();
        let newest = async |revision| fetch(&remote, &revision, None).await;
        assert_fails(newest(DefaultBranch).await, "is empty");
        let first = server.commit(&[("a", "1"), ("empty", "")]).unwrap();
        git("tag -m release v1.10");
        git("branch live");
        let second = server.commit(&[("a", "2")]).unwrap();
        git("tag v1.9");
        git("branch live-2");
        assert_eq!(newest(DefaultBranch).await.unwrap().id, second);
        assert_eq!(newest(Branch("live".into())).await.unwrap().id, first);
        assert_eq!(newest(Tag("v*".into())).await.unwrap().id, first);
        git("commit --amend -m rewritten");
        assert_eq!(newest(DefaultBranch).await.unwrap().subject, "rewritten");
        git("branch -D live");
        assert_fails(newest(Branch("live".into())).await, "no branch `live`");
        assert_fails(newest(Tag("x*".into())).await, "no tag that matches");

        git("init --object-format=sha256 ../new.git");
        for (name, error) in [("new", "SHA-256"), ("missing", "404")] {
            let other = Remote { url: remote.url.replace("stacks", name), ..remote.clone() };
            assert_fails(fetch(&other, &DefaultBranch, None).await, error);
        }
    }
}

#[tokio::test]
async fn a_token_is_neither_printed_nor_sent_to_another_origin() {
    let Some(((server, remote), (former, moved))) = start_server().zip(start_server()) else { return };
    let with_token = async |remote: &Remote, token: &str| {
        fetch(&Remote { token: token.into(), ..remote.clone() }, &DefaultBranch, None).await
    };
    server.commit(&[("a", "1")]).unwrap();
    former.redirect_to(&remote.url);
    with_token(&moved, "").await.unwrap();
    server.require_token(Some("s3cret"));
    with_token(&remote, "s3cret").await.unwrap();
    assert_fails(with_token(&remote, "").await, "needs --token-file");
    assert_fails(
        with_token(&remote, "0ld").await,
        "401 Unauthorized: invalid credentials x-access-token:***;",
    );
    assert_fails(with_token(&moved, "s3cret").await, "not sent to another host");
    former.redirect_to(&moved.url);
    assert_fails(with_token(&moved, "").await, "more than 5 times");
    assert_fails(with_token(&Remote { allows_host_addresses: false, ..remote }, "").await, "a host address");
}

#[tokio::test]
async fn a_private_ca_must_be_named_and_a_redirect_cannot_drop_tls() {
    let Some((server, plain)) = start_server() else { return };
    server.commit(&[("a", "1")]).unwrap();
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = issued.signing_key.serialize_der().try_into().unwrap();
    let config = rustls::ServerConfig::builder().with_no_client_auth();
    let config = config.with_single_cert(vec![issued.cert.der().clone()], key).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}/stacks.git", listener.local_addr().unwrap());
    let backend = plain.url.split('/').nth(2).unwrap().to_owned();
    tokio::spawn(async move {
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(mut client) = acceptor.accept(stream).await else { continue };
            let mut backend = TcpStream::connect(&backend).await.unwrap();
            let _ = tokio::io::copy_bidirectional(&mut client, &mut backend).await;
        }
    });
    let mut remote = Remote { url, ..plain.clone() };
    assert_fails(fetch(&remote, &DefaultBranch, None).await, "--ca-file");
    remote.ca_pem = issued.cert.pem();
    remote.insecure = false;
    fetch(&remote, &DefaultBranch, None).await.unwrap();
    server.redirect_to(&plain.url);
    assert_fails(fetch(&remote, &DefaultBranch, None).await, "not encrypted");
}

#[tokio::test]
async fn a_tag_with_5000_files_and_deltas_equals_git_archive_and_its_history_is_not_fetched() {
    let Some((server, remote)) = start_server() else { return };
    let sh = |script: &str| sh(&server, script);
    sh("head -c 3000000 /dev/urandom >history");
    server.commit(&[]).unwrap();
    sh("rm history; ln -s a/1 link; mkdir a; text=$(head -c 600 /dev/urandom | base64)
        for n in $(seq 4999); do echo $text $n >a/$n; done; chmod +x a/1");
    server.commit(&[]).unwrap();
    server.git(&["tag", "-m", "release", "v1"]).unwrap();
    server.git(&["archive", "--prefix=expected/", "--output=../v1.tar", "v1"]).unwrap();
    let commit = fetch(&remote, &Tag("v1".into()), None).await.unwrap();
    assert!(server.sent_bytes() < 1 << 20, "{} bytes", server.sent_bytes());
    sh("cd ..; mkdir actual; tar xf v1.tar");
    check_out(&commit.files, &server.directory().join("../actual")).unwrap();
    sh("cd ..; diff -r --no-dereference actual expected; test -x actual/a/1; test ! -x actual/a/2");
}
