//! Third-party applications as services: Redis, nginx, PostgreSQL, Python and curl, as Debian packages them. Their
//! images are made from the packages installed on this machine.
//!
//! Needs root and the packages; skipped without them.

#[path = "machines/cluster.rs"]
#[allow(dead_code, reason = "shared with other tests, which use other parts of it")]
mod cluster;
#[path = "programs/migrations.rs"]
mod migrations;
#[path = "programs/projects.rs"]
mod projects;
#[path = "programs/volumes.rs"]
mod volumes;

use std::fs;
use std::path::Path;

use anyhow::{Result, bail, ensure};
use cluster::{Cluster, eventually, get, scenario};
use rswarm_chaos::image::packages::{self, DATA_DIR, package_files};

const IMAGE: &str = "debian/programs:1";
/// nginx writes no log, because its log directory does not exist.
const NGINX: &str = "daemon off; pid /tmp/nginx.pid; error_log stderr; events {} http { access_log off; \
                     server { listen 80; root /usr/share/nginx/html; } }";

/// The installed packages whose files go into the image, by patterns for dpkg, and the package to install for
/// each.
const PACKAGES: [(&str, &str); 7] = [
    ("redis-*", "redis-server"),
    ("nginx*", "nginx-light"),
    ("postgresql-1*", "postgresql"),
    ("postgresql-client-1*", "postgresql"),
    ("*python3*-minimal", "python3"),
    ("libpython3*-stdlib", "python3"),
    ("curl", "curl"),
];
/// Individual binaries from large packages.
const TOOLS: [&str; 3] = ["/usr/bin/dash", "/usr/bin/seq", "/usr/bin/sleep"];

fn create(cluster: &Cluster, name: &str, options: &[&str], command: &[&str]) -> Result<()> {
    let args = [&["service", "create", "--name", name], options, &[IMAGE], command].concat();
    cluster.ok("n1", &args).map(drop)
}

#[test]
fn real_applications_connect_across_nodes_and_their_sessions_survive_daemon_restarts() {
    let files = match package_files(&PACKAGES, &TOOLS).expect("dpkg works on Debian") {
        Ok(files) => files,
        Err(why) => return rswarm_testing::skip_missing_program!("{why}"),
    };
    scenario("programs", 3, 1, |cluster| {
        let file: &Path = &cluster.state("n1").join("programs.tar");
        fs::write(file, packages::image(IMAGE, files, &[("etc/nginx.conf", NGINX)])?)?;
        cluster.ok("n1", &["image", "load", "--input", &file.display().to_string()])?;
        fs::remove_file(file)?;

        let on = |node: &str| format!("--constraint=node.hostname=={node}");
        let redis = ["redis-server", "--protected-mode", "no", "--save", ""];
        create(cluster, "cache", &[&on("n2"), "--health-tcp", "6379"], &redis)?;
        let web = ["--replicas", "2", "--publish", "8080:80", "--health-http", "/:80"];
        create(cluster, "web", &web, &["nginx", "-c", "/etc/nginx.conf"])?;
        create(
            cluster,
            "files",
            &[&on("n2"), "--health-tcp", "80"],
            &["python3", "-m", "http.server", "80"],
        )?;
        let start_script = format!(
            "test -s {DATA_DIR}/PG_VERSION || {{ initdb -D {DATA_DIR} --auth=trust --locale=C && \
             echo 'host all all all trust' >> {DATA_DIR}/pg_hba.conf; }} && \
             exec postgres -D {DATA_DIR} -c listen_addresses='*' -c unix_socket_directories=/tmp"
        );
        let volume = format!("type=volume,source=data,target={DATA_DIR}");
        let options = [&on("n2"), "--user", "postgres", "--mount", &volume, "--health-tcp", "5432"];
        create(cluster, "db", &options, &["dash", "-c", &start_script])?;
        create(cluster, "desk", &[&on("n1")], &["sleep", "1000000"])?;

        // Each service is used from another node, by its name.
        let exec_in_client = |args: &[&str]| cluster.ok("n1", &[&["exec", "desk.1"], args].concat());
        let sql = |query: &str| exec_in_client(&["psql", "-h", "db", "-U", "postgres", "-Atc", query]);
        ensure!(exec_in_client(&["redis-cli", "-h", "cache", "set", "colour", "green"])?.trim() == "OK");
        ensure!(exec_in_client(&["redis-cli", "-h", "cache", "get", "colour"])?.trim() == "green");
        let measured =
            exec_in_client(&["redis-benchmark", "-h", "cache", "-n", "5000", "-t", "set,get", "--csv"])?;
        ensure!(measured.lines().count() >= 3, "{measured}");
        ensure!(exec_in_client(&["curl", "-fsS", "http://web/"])?.contains("nginx"));
        ensure!(exec_in_client(&["curl", "-fsS", "http://files/etc/passwd"])?.contains("postgres"));
        ensure!(get(cluster.address("n3")?, 8080, "/")?.contains("nginx"));
        sql("create table kept (word text); insert into kept values ('still here')")?;

        check_run_command(cluster)?;

        // A session of many queries, with a table that the server keeps only as long as the session lasts.
        let session = "(echo 'create temp table seen (number int);'; \
                       for i in $(seq 60); do echo \"insert into seen values ($i); select pg_sleep(0.1);\"; done; \
                       echo \"select 'seen: ' || count(*) from seen;\") | psql -h db -U postgres -v ON_ERROR_STOP=1 -At";
        let job = [&on("n1"), "--mode", "replicated-job", "--restart-condition", "none", "--detach"];
        create(cluster, "session", &job, &["dash", "-c", session])?;
        eventually("the session has begun", 20, || {
            // Exclude the session that runs this query.
            let sessions =
                "from pg_stat_activity where query like '%pg_sleep(0.1)%' and pid <> pg_backend_pid()";
            Ok(sql(&format!("select count(*) {sessions}"))?.trim() != "0")
        })?;
        for node in ["n2", "n1"] {
            cluster.lab.daemon_kill(node)?;
            cluster.lab.daemon_start(node)?;
        }
        eventually("the session has completed", 60, || {
            let tasks = cluster.tasks("n1", "session")?;
            let state = tasks.first().map(|task| task.current_state.clone()).unwrap_or_default();
            if state.starts_with("Failed") {
                let output = cluster.rswarm("n1", &["logs", "session"])?;
                bail!("{state}: {}{}", output.stdout, output.stderr);
            }
            Ok(state.starts_with("Complete"))
        })?;
        let output = cluster.ok("n1", &["logs", "session"])?;
        ensure!(output.contains("seen: 60"), "{output}");

        // The database's next task finds the files of the last one.
        cluster.ok("n1", &["service", "update", "--update-monitor", "1s", "--force", "db"])?;
        ensure!(sql("select word from kept")?.trim() == "still here");
        Ok(())
    });
}

fn check_run_command(cluster: &Cluster) -> Result<()> {
    let services = || cluster.ok("n1", &["service", "ls", "--quiet"]);
    let before = services()?;
    // All output arrives, however early and much, and the exit code is the container's.
    let run = |args: &[&str]| {
        cluster.rswarm("n1", &[&["run", "--rm", "--constraint=node.hostname==n3"], args].concat())
    };
    let result = run(&[IMAGE, "dash", "-c", "seq 300000; echo sorry >&2; exit 3"])?;
    let is_complete = result.stdout.lines().count() == 300_000 && result.stdout.ends_with("\n300000\n");
    ensure!(
        result.code == 3 && result.stderr == "sorry\n" && is_complete,
        "{}: {}",
        result.code,
        result.stderr
    );
    let result = run(&[IMAGE, "/nothing"])?;
    ensure!(result.code == 127 && result.stderr.contains("/nothing"), "{result:?}");
    let script = format!("echo hello | rswarm run -i {IMAGE} dash -c 'read word; echo got $word'");
    let output = cluster.lab.node("n1").exec(&["sh", "-c", &script])?.ok()?;
    ensure!(output == "got hello\n", "{output}");

    // The container finds services, on networks to which it may be attached.
    let result = run(&[IMAGE, "curl", "-fsS", "http://web/"])?;
    ensure!(result.ok()?.contains("nginx"));
    cluster.ok("n1", &["network", "create", "closed"])?;
    cluster.ok("n1", &["network", "create", "--attachable", "open"])?;
    let error = cluster.rejected("n1", &["run", "--network", "closed", IMAGE, "seq", "1"])?;
    ensure!(error.contains("network closed") && error.contains("--attachable"), "{error}");
    ensure!(run(&["--network", "open", IMAGE, "seq", "1"])?.ok()? == "1\n");
    ensure!(services()? == before, "something is left");

    // A detached container stays until it is removed.
    let id = cluster.ok("n1", &["run", "--detach", "--name", "clock", IMAGE, "sleep", "1000000"])?;
    ensure!(services()?.contains(id.trim()));
    cluster.wait_for_replicas("n1", "clock", 1, 20)?;
    cluster.ok("n1", &["service", "rm", "clock"]).map(drop)
}
