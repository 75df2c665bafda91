//! The cost of authorization: the same lists with an API token and as a cluster admin, alternating on one connection
//! to the daemon's socket. The Docker API makes these calls for its lists.

use super::{CONCURRENCY, REPLICAS, SERVICES};
use crate::figure::{Figure, Samples, Stat};
use crate::testbed::Testbed;
use anyhow::{Context, Result, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rswarm_client::{Client, Connection, DEFAULT_SOCKET};
use rswarm_control::model::{AccessRole, DEFAULT_NAMESPACE, Grant};
use rswarm_proto::v1 as pb;
use std::path::Path;
use std::time::Instant;

/// The number of small calls for each trial of the long lists.
const SMALL_CALLS: usize = 100;

#[derive(Clone, Copy)]
enum List {
    Services,
    Tasks,
    Nodes,
}

/// Creates `grants` tokens with one grant each, and compares one of them with the socket's own caller.
pub(super) async fn measure(
    testbed: &Testbed,
    node: &str,
    grants: u16,
    trials: usize,
) -> Result<Vec<Figure>> {
    let socket = format!("/proc/{}/root{DEFAULT_SOCKET}", testbed.daemon_pid(node)?);
    let connection = Connection::open(Path::new(&socket)).await?;
    let tokens = stream::iter(0..grants).map(|number| create_token(connection.client(None), number));
    let tokens: Vec<String> = tokens.buffered(CONCURRENCY).try_collect().await?;
    let Some(token) = tokens.last() else { return Ok(Vec::new()) };
    let mut clients = [connection.client(None), connection.with_token(token)?.client(None)];
    let mut figures = Vec::new();
    for (list, name, text) in [
        (List::Services, "api.token_services_percent", "extra time with a token for 1,000 services"),
        (List::Tasks, "api.token_tasks_percent", "extra time with a token for 10,000 tasks"),
    ] {
        let pairs = time_pairs(&mut clients, list, trials).await?;
        let extra: Samples = pairs.iter().map(|[socket, token]| (token / socket - 1.0) * 100.0).collect();
        figures.extend(Figure::new(name, text, Stat::Median, &extra, "%").map(|figure| figure.target("<=5")));
    }
    let pairs = time_pairs(&mut clients, List::Nodes, trials * SMALL_CALLS).await?;
    let extra: Samples = pairs.iter().map(|[socket, token]| (token - socket) * 1e6).collect();
    figures.extend(Figure::new(
        "api.token_call_us",
        "extra time with a token for each call",
        Stat::Median,
        &extra,
        "µs",
    ));
    Ok(figures)
}

async fn create_token(mut client: Client, number: u16) -> Result<String> {
    let grant = Some((&Grant::new(AccessRole::Editor, DEFAULT_NAMESPACE)).into());
    let request = pb::CreateTokenRequest { name: format!("bench-{number}"), grant, lifetime_ms: None };
    Ok(client.accounts.create_token(request).await.context("cannot create a token")?.into_inner().token)
}

/// The seconds that each client takes in each trial. They take turns going first.
async fn time_pairs(clients: &mut [Client; 2], list: List, trials: usize) -> Result<Vec<[f64; 2]>> {
    let mut pairs = vec![[0.0; 2]; trials];
    for (trial, pair) in pairs.iter_mut().enumerate() {
        for index in [trial % 2, 1 - trial % 2] {
            let client = &mut clients[index];
            let started_at = Instant::now();
            let (count, expected) = match list {
                List::Services => (client.services(&[]).await?.services.len(), SERVICES),
                List::Tasks => (client.tasks(Default::default()).await?.tasks.len(), SERVICES * REPLICAS),
                List::Nodes => {
                    (client.control.list_nodes(pb::ListNodesRequest {}).await?.into_inner().nodes.len(), 1)
                }
            };
            pair[index] = started_at.elapsed().as_secs_f64();
            ensure!(count == expected, "a list has {count} objects, expected {expected}");
        }
    }
    Ok(pairs)
}
