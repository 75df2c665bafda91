//! Tests a client whose caller reads streams slowly.

mod unread;

#[tokio::test]
async fn unread_streams_do_not_block_other_calls() {
    let connect = |socket: std::path::PathBuf| async move {
        rswarm_client::connect(&socket, None).await.expect("the daemon is there").events
    };
    unread::check(connect).await;
}
