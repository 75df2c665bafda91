//! A drill that backs up PostgreSQL under load to an S3 server and to a NAS, destroys every node, and recovers on
//! new ones. A stack of manifests from git returns too, with its claim and the commit that it has missed.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};

use super::cluster::TestCluster;
use super::phases::DrillContext;
use super::releases::serve_repository;
use crate::git_server::GitServer;
use crate::image::packages::{self, DATA_DIR, package_files};

const IMAGE: &str = "registry.invalid/postgres:1";
const TIMEOUT: Duration = Duration::from_secs(300);
const CREDENTIALS: &str = "RESTIC_PASSWORD=drill\nAWS_ACCESS_KEY_ID=key\nAWS_SECRET_ACCESS_KEY=secret\n";
/// Every transaction of pgbench adds the same amount to an account and to the history.
const BALANCE: &str = "select (select sum(abalance) from pgbench_accounts) - sum(delta) from pgbench_history";
const FILE_MB: u64 = 1000;
const NOTES: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: notes}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: notes}
spec:
  selector: {matchLabels: {app: notes}}
  template:
    metadata: {labels: {app: notes, version: VERSION}}
    spec:
      containers: [{name: notes, image: rswarm/demo, volumeMounts: [{name: data, mountPath: /data}]}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: notes}}]
";

pub fn check_programs() -> Result<()> {
    let has_server = Command::new("rclone").args(["serve", "s3", "--help"]).output();
    let has_server = has_server.is_ok_and(|it| String::from_utf8_lossy(&it.stdout).contains("--auth-key"));
    ensure!(has_server, "this needs rclone with `serve s3`, such as that of conda-forge");
    ensure!(GitServer::is_available(), "this needs git");
    image_files().map(drop)
}

fn image_files() -> Result<Vec<PathBuf>> {
    let required_packages = [("postgresql-1*", "postgresql"), ("postgresql-client-1*", "postgresql")];
    package_files(&required_packages, &["/usr/bin/dash", "/usr/bin/dd"])?.map_err(|missing| anyhow!(missing))
}

pub fn lose_everything(ctx: &mut DrillContext<'_>) -> Result<()> {
    let cluster = ctx.cluster;
    let lab = ctx.cluster.lab()?;
    let old_nodes = cluster.nodes()?;
    let old = Shell { cluster, node: &old_nodes[0] };
    let s3 = S3Server::start(cluster)?;
    deploy(old, &s3)?;
    let repository = serve_repository(cluster, &old_nodes[0])?;
    sync_manifests(old, &s3, &repository)?;
    old.run("rswarm backup run")?;
    ctx.note("PostgreSQL is running");
    measure_transfers(ctx, old, &s3)?;
    ctx.note("the sizes of incremental backups are measured");

    old.run("rswarm service scale shop_load=1")?;
    let idle_rows = old.rows()?.len();
    cluster.wait_until("the load is running", TIMEOUT, || {
        ensure!(old.rows()?.len() > idle_rows + 500, "there are few new rows");
        Ok(())
    })?;
    let acknowledged = old.rows()?;
    let snapshots =
        || Ok::<_, anyhow::Error>(old.run("rswarm volume backup ls -q shop_data")?.lines().count());
    let earlier_snapshots = snapshots()?;
    old.run("rswarm volume backup set shop_data --schedule '@every 15s' --keep-last 100")?;
    cluster.wait_until("a scheduled backup is in both destinations", TIMEOUT, || {
        ensure!(snapshots()? >= earlier_snapshots + 2, "{}", old.run("rswarm volume backup ls")?);
        Ok(())
    })?;
    old.run("rswarm volume backup verify shop_data")?;
    ctx.note("a scheduled backup under load has passed verification");

    let new_nodes = lab.grow(3)?;
    let since = ctx.record_fault("all nodes are destroyed, with their disks");
    lab.shrink(&old_nodes)?;
    push_notes(&repository, "second")?;
    let commands = recover(cluster, &new_nodes, &s3)?;
    let new = Shell { cluster, node: &new_nodes[0] };
    cluster.wait_until("the database accepts queries", TIMEOUT, || new.sql("select 1").map(drop))?;
    ctx.measure("recovered_after", (ctx.now() - since).as_secs_f64() * 1e3, "ms", None, None);
    ctx.measure("commands", commands as f64, "count", Some(3.0), Some(3.0));
    ctx.measure("rows_acknowledged", acknowledged.len() as f64, "count", None, None);
    check_database(ctx, new, &acknowledged, "rows_lost")?;
    ctx.note("the database from S3 is intact");
    check_synced_manifests(ctx, new)?;
    ctx.note("the manifests from git run on their data");

    let nas = nas_destination(new)?;
    new.sql("delete from pgbench_history")?;
    new.run(&format!("rswarm volume restore shop_data latest --replace --from {nas}"))?;
    cluster.wait_until("the database accepts queries", TIMEOUT, || new.sql("select 1").map(drop))?;
    check_database(ctx, new, &acknowledged, "rows_lost_from_nas")?;
    ctx.note("the database from the NAS is intact");

    new.run(&format!("rswarm volume backup set shop_data --to {} --to {nas}", s3.destination))?;
    new.run("rswarm volume backup run shop_data && rswarm backup run").map(drop)
}

fn check_database(
    ctx: &mut DrillContext<'_>,
    shell: Shell<'_>,
    acknowledged: &BTreeSet<String>,
    measurement: &str,
) -> Result<()> {
    let lost_rows = acknowledged.difference(&shell.rows()?).count();
    ctx.measure(measurement, lost_rows as f64, "count", Some(0.0), Some(0.0));
    ctx.expect(shell.sql(BALANCE)?.trim() == "0", "the accounts do not match the history");
    shell.sql("create extension amcheck")?;
    shell.run("rswarm exec shop_db.1 pg_amcheck -h /tmp --heapallindexed postgres").map(drop)
}

/// A directory that outlives the nodes, as seen by a node without the database. It shares their disk, so the database's
/// node would refuse it.
fn nas_destination(shell: Shell<'_>) -> Result<String> {
    let directory = shell.cluster.lab()?.directory().join("nas");
    fs::create_dir_all(&directory)?;
    let home = shell.run("rswarm service ps shop_db --filter desired-state=running --format '{{.Node}}'")?;
    let nodes = shell.run("rswarm node ls --format '{{.Hostname}}'")?;
    let node = nodes.lines().find(|node| *node != home.trim()).context("the cluster has only one node")?;
    Ok(format!("node:{node}:{}", directory.display()))
}

fn deploy(shell: Shell<'_>, s3: &S3Server) -> Result<()> {
    let directory = shell.cluster.lab()?.directory();
    let destination = &s3.destination;
    let compose = format!(
        r#"
services:
  db:
    image: {IMAGE}
    user: postgres
    stop_signal: SIGINT
    command:
      - dash
      - -c
      - test -s {DATA_DIR}/PG_VERSION || initdb -N -D {DATA_DIR} --locale=C;
        exec postgres -D {DATA_DIR} -k /tmp -h 0.0.0.0 -c hba_file=/etc/hba.conf
    volumes: ["data:{DATA_DIR}"]
    healthcheck: {{test: [CMD, pg_isready, -h, /tmp], interval: 1s, start_period: 1m}}
  load:
    image: {IMAGE}
    init: true
    command: pgbench -h db -U postgres -n -c 4 -R 200 -T 3600 postgres
    deploy: {{replicas: 0}}
volumes:
  data:
    x-backup: {{to: "{destination}", credentials: backup}}
secrets:
  backup: {{external: true}}
"#
    );
    let access = ("etc/hba.conf", "local all all trust\nhost all all all trust\n");
    fs::write(directory.join("image.tar"), packages::image(IMAGE, image_files()?, &[access])?)?;
    fs::write(directory.join("compose.yaml"), compose)?;
    fs::write(directory.join("backup.env"), CREDENTIALS)?;
    shell.run("rswarm image load --input image.tar && rswarm secret create backup backup.env")?;
    shell.run("rswarm stack deploy --detach=false -c compose.yaml shop")?;
    shell.run("rswarm exec shop_db.1 pgbench -h /tmp -i -s 10")?;
    shell.sql("alter table pgbench_history add id bigserial")?;
    shell.run(&format!(
        "rswarm volume backup set shop_data --to {destination} --to {}",
        nas_destination(shell)?
    ))?;
    shell.run(&format!("rswarm backup set --to {destination} --credentials backup --images")).map(drop)
}

/// Deploys a workload from git, and backs up a file in its claim.
fn sync_manifests(shell: Shell<'_>, s3: &S3Server, repository: &GitServer) -> Result<()> {
    push_notes(repository, "first")?;
    shell.run(&format!("rswarm sync add --yes --insecure --manifests --name notes {}", repository.url()))?;
    shell.run("echo remembered >note && rswarm cp note notes.1:/data/note")?;
    shell.run(&format!("rswarm volume backup set notes --to {} --credentials backup", s3.destination))?;
    shell.run("rswarm volume backup run notes").map(drop)
}

fn push_notes(repository: &GitServer, version: &str) -> Result<()> {
    repository.commit(&[("notes.yaml", &NOTES.replace("VERSION", version))]).map(drop)
}

fn check_synced_manifests(ctx: &mut DrillContext<'_>, shell: Shell<'_>) -> Result<()> {
    shell.run("rswarm sync now notes")?;
    let version = shell.run("rswarm service inspect notes --format '{{index .Spec.Labels \"version\"}}'")?;
    ctx.expect(version.trim() == "second", "the commit from after the backup is not deployed");
    let note = shell.run("rswarm cp notes.1:/data/note restored-note && cat restored-note")?;
    ctx.expect(note.trim() == "remembered", "the claim has lost its file");
    Ok(())
}

/// Measures how much the bucket grows with a second backup, relative to the size of the volume.
fn measure_transfers(ctx: &mut DrillContext<'_>, shell: Shell<'_>, s3: &S3Server) -> Result<()> {
    let back_up = |volume: &str| {
        let before = tree_bytes(&s3.bucket)?;
        shell.run(&format!("rswarm volume backup run {volume}"))?;
        Ok::<_, anyhow::Error>(tree_bytes(&s3.bucket)?.saturating_sub(before) as f64)
    };
    let write =
        |script: &str| shell.run(&format!("rswarm run --rm -v file:/data {IMAGE} dash -ec '{script}'"));
    let dd = "dd if=/dev/urandom of=/data/file bs=1MB iflag=fullblock conv=notrunc";
    write(&format!("{dd} count={FILE_MB}"))?;
    shell.run(&format!("rswarm volume backup set file --to {} --credentials backup", s3.destination))?;
    back_up("file")?;
    let overwrites = (0..10).map(|tenth| format!("{dd} count=1 seek={}", tenth * 100 + ctx.random_below(99)));
    write(&overwrites.collect::<Vec<_>>().join("; "))?;
    let percent = 100.0 * back_up("file")? / (FILE_MB * 1_000_000) as f64;
    ctx.measure("sent_after_overwrites", percent, "percent", Some(5.0), Some(5.0));

    shell.sql("checkpoint")?;
    ctx.measure("database_sent_first", back_up("shop_data")? / 1e6, "MB", None, None);
    shell.run("rswarm exec shop_db.1 pgbench -h /tmp -n -c 4 -t 2500")?;
    shell.sql("checkpoint")?;
    ctx.measure("database_sent_after_pgbench", back_up("shop_data")? / 1e6, "MB", None, None);
    let size = "select sum(pg_database_size(oid)) + (select sum(size) from pg_ls_waldir()) from pg_database";
    ctx.measure("database_size", shell.sql(size)?.trim().parse::<f64>()? / 1e6, "MB", None, None);
    Ok(())
}

/// Restores the cluster and runs the commands that `restore` prints. Returns their number, without the joins.
fn recover(cluster: TestCluster<'_>, nodes: &[String], s3: &S3Server) -> Result<usize> {
    let first = Shell { cluster, node: &nodes[0] };
    let address = cluster.address(&nodes[0])?;
    let options = format!("--credentials-file backup.env --advertise-addr {address}");
    let printed = first.run(&format!("rswarm restore {} {options}", s3.destination))?;
    let commands = printed.lines().filter(|line| line.starts_with("    rswarm ") && !line.contains("rejoin"));
    // Commands are only to be repeated if a newer commit adds a volume, and this drill's does not.
    let mut seen = BTreeSet::new();
    let commands = commands.filter(|line| seen.insert(*line));
    let (join, other_commands): (Vec<_>, Vec<_>) = commands.partition(|line| line.contains("rswarm join"));
    for node in &nodes[1..] {
        Shell { cluster, node }.run(join.first().context("`restore` printed no join command")?)?;
    }
    other_commands.iter().try_for_each(|line| first.run(line).map(drop))?;
    Ok(other_commands.len())
}

/// A shell on a node, in the lab's directory.
#[derive(Clone, Copy)]
struct Shell<'a> {
    cluster: TestCluster<'a>,
    node: &'a str,
}

impl Shell<'_> {
    fn run(self, script: &str) -> Result<String> {
        let lab = self.cluster.lab()?;
        let args = ["sh", "-c", &format!("cd \"$0\" && {script}"), &lab.directory().to_string_lossy()];
        lab.node(self.node).exec_within(&args, TIMEOUT)?.ok()
    }

    fn sql(self, query: &str) -> Result<String> {
        self.run(&format!("rswarm exec shop_db.1 psql -h /tmp -Atc '{query}'"))
    }

    fn rows(self) -> Result<BTreeSet<String>> {
        Ok(self.sql("select id, aid, delta from pgbench_history")?.lines().map(str::to_owned).collect())
    }
}

/// rclone, on a machine of the lab that is not in the cluster.
struct S3Server {
    process: Child,
    bucket: PathBuf,
    destination: String,
}

impl S3Server {
    fn start(cluster: TestCluster<'_>) -> Result<Self> {
        let lab = cluster.lab()?;
        let node = lab.grow(1)?.remove(0);
        let root = lab.directory().join("s3");
        let address = format!("{}:9000", cluster.address(&node)?);
        let bucket = root.join("backups");
        fs::create_dir_all(&bucket)?;
        // Nodes have a PATH of their own.
        let path = format!("PATH={}", std::env::var("PATH")?);
        let args = [
            "env",
            &path,
            "rclone",
            "serve",
            "s3",
            "--auth-key",
            "key,secret",
            "--addr",
            &address,
            &root.to_string_lossy(),
        ];
        let mut command = lab.node(&node).command(&args)?;
        let process = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let server = Self { process, bucket, destination: format!("s3:http://{address}/backups") };
        cluster.wait_until("rclone is listening", Duration::from_secs(30), || {
            Ok(std::net::TcpStream::connect(&address).map(drop)?)
        })?;
        Ok(server)
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn tree_bytes(path: &Path) -> Result<u64> {
    if path.is_dir() {
        fs::read_dir(path)?.map(|entry| tree_bytes(&entry?.path())).sum()
    } else {
        Ok(path.metadata()?.len())
    }
}
