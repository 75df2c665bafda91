//! Five kinds of Compose projects with PostgreSQL, Redis and nginx keep their data through a change, a rollback, `down`
//! and `up`, and the loss of a node.

use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use anyhow::{Result, ensure};

use crate::cluster::{Cluster, daemons, eventually, get, in_netns, scenario};
use crate::{IMAGE, PACKAGES, TOOLS};
use rswarm_chaos::image::packages::{self, DATA_DIR, package_files};

/// A project: its files, in which `@V` is the version, and commands for its services.
struct Project {
    name: &'static str,
    files: &'static [(&'static str, &'static str)],
    /// Stores one more item.
    write: (&'static str, &'static str),
    /// Prints the number of items.
    count: (&'static str, &'static str),
    /// Prints the version that runs.
    version: (&'static str, &'static str),
}

const NGINX: (&str, &str) = (
    "conf/nginx.conf",
    "daemon off; user root; pid /tmp/nginx.pid; error_log stderr; events {} http { access_log off; server { listen 80; \
     root /srv; location = /version { return 200 @V; } } }",
);

const PROJECTS: [Project; 5] = [
    Project {
        name: "shared",
        files: &[
            NGINX,
            (
                "compose.yaml",
                r#"
services:
  writer: {image: @IMAGE, command: sleep 1d, init: true, volumes: ["pages:/srv"]}
  web: {image: @IMAGE, command: nginx -c /nginx.conf, volumes: ["pages:/srv:ro", "./conf/nginx.conf:/nginx.conf:ro"]}
volumes: {pages: }
"#,
            ),
        ],
        write: ("writer", "printf x >> /srv/items"),
        count: ("writer", "items=$(curl -sf web/items); echo ${#items}"),
        version: ("writer", "curl -sf web/version"),
    },
    Project {
        name: "migrated",
        files: &[(
            "compose.yaml",
            r#"
services:
  db:
    image: @IMAGE
    user: postgres
    stop_signal: SIGINT
    command: [dash, -c, "test -s @DATA/PG_VERSION || { initdb -N -D @DATA --locale=C; echo host all all all trust >> @DATA/pg_hba.conf; }; exec postgres -D @DATA -k /tmp -h '*'"]
    healthcheck: {test: pg_isready -h localhost, interval: 1s, start_period: 1m, start_interval: 300ms}
    volumes: ["data:@DATA"]
  migrate:
    image: @IMAGE
    command: psql -h db -U postgres -c 'create table if not exists items (); create table if not exists v@V ()'
    depends_on: {db: {condition: service_healthy}}
  app:
    image: @IMAGE
    init: true
    environment: {V: @V, PGHOST: db, PGUSER: postgres}
    command: sleep 1d
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {data: }
"#,
        )],
        write: ("app", "psql -c 'insert into items default values'"),
        count: ("app", "psql -Atc 'select count(*) from items'"),
        version: ("app", "psql -Atc \"select $V from (select count(*) from v$V) as migrated\""),
    },
    Project {
        name: "configured",
        files: &[
            NGINX,
            (
                "compose.yaml",
                r#"
services:
  web: {image: @IMAGE, command: nginx -c /conf/nginx.conf, volumes: ["./conf:/conf:ro", /srv]}
"#,
            ),
        ],
        write: ("web", "printf x >> /srv/items"),
        count: ("web", "items=$(curl -sf localhost/items); echo ${#items}"),
        version: ("web", "curl -sf localhost/version"),
    },
    Project {
        name: "stored",
        files: &[(
            "compose.yaml",
            r#"
services:
  redis:
    image: @IMAGE
    command: redis-server --dir /data --appendonly yes --appendfsync always
    environment: [V=@V]
    volumes: ["./data:/data"]
"#,
        )],
        write: ("redis", "redis-cli incr items"),
        count: ("redis", "redis-cli get items"),
        version: ("redis", "echo $V"),
    },
    Project {
        name: "loopback",
        files: &[
            NGINX,
            (
                "compose.yaml",
                r#"
services:
  web:
    image: @IMAGE
    command: nginx -c /nginx.conf
    configs: [{source: site, target: /nginx.conf}]
    ports: ["127.0.0.1:8080:80"]
  redis: {image: @IMAGE, command: redis-server --dir /data --appendonly yes --appendfsync always --protected-mode no, volumes: ["data:/data"]}
configs: {site: {file: conf/nginx.conf}}
volumes: {data: }
"#,
            ),
        ],
        write: ("web", "redis-cli -h redis incr items"),
        count: ("web", "redis-cli -h redis get items"),
        version: ("web", "curl -sf web/version"),
    },
];

impl Project {
    fn file(&self, cluster: &Cluster) -> PathBuf {
        cluster.state("n1").join("projects").join(self.name).join("compose.yaml")
    }

    fn compose(&self, cluster: &Cluster, args: &[&str]) -> Result<String> {
        cluster.ok("n1", &[&["compose", "-f", &self.file(cluster).display().to_string()], args].concat())
    }

    fn up(&self, cluster: &Cluster, version: &str) -> Result<()> {
        for (name, text) in self.files {
            let path = self.file(cluster).with_file_name(name);
            path.parent().map(fs::create_dir_all).transpose()?;
            fs::write(path, text.replace("@IMAGE", IMAGE).replace("@DATA", DATA_DIR).replace("@V", version))?;
        }
        self.compose(cluster, &["up"]).map(drop)
    }

    /// Checks the version and the number of items, and stores another.
    fn check(&self, cluster: &Cluster, version: &str, items: usize) -> Result<()> {
        let run = |(service, line)| {
            Ok::<_, anyhow::Error>(
                self.compose(cluster, &["exec", service, "sh", "-c", line])?.trim().to_owned(),
            )
        };
        eventually(&format!("{} runs version {version} with {items} items", self.name), 30, || {
            let found = (run(self.version)?, run(self.count)?);
            ensure!(found.0 == version && (items == 0 || found.1 == items.to_string()), "{found:?}");
            Ok(true)
        })?;
        run(self.write).map(drop)
    }
}

/// Runs `action` for all projects concurrently.
fn for_each_project(action: impl Fn(&Project) -> Result<()> + Sync) -> Result<()> {
    std::thread::scope(|scope| {
        let threads = PROJECTS.each_ref().map(|project| scope.spawn(|| action(project)));
        threads.into_iter().try_for_each(|thread| thread.join().expect("the thread does not panic"))
    })
}

#[test]
fn projects_keep_their_data_throughout_their_lifecycle() {
    let files =
        package_files(&PACKAGES, &TOOLS).expect("dpkg works on Debian").expect("the packages are installed");
    scenario("projects", 3, 3, |cluster| {
        let archive = cluster.state("n1").join("programs.tar");
        fs::write(&archive, packages::image(IMAGE, files, &[])?)?;
        cluster.ok("n1", &["image", "load", "--input", &archive.display().to_string()])?;
        for_each_project(|project| {
            project.up(cluster, "1")?;
            project.check(cluster, "1", 0)?;
            project.up(cluster, "2")?;
            project.check(cluster, "2", 1)?;
            cluster.ok("n1", &["stack", "rollback", project.name])?;
            project.check(cluster, "1", 2)
        })?;
        // As in Compose, `down` leaves an anonymous volume behind.
        let retained_items = |project: &Project| if project.name == "configured" { 0 } else { 3 };
        for_each_project(|project| {
            project.compose(cluster, &["down"])?;
            project.up(cluster, "3")?;
            project.check(cluster, "3", retained_items(project))
        })?;
        for (lost, more) in [("n2", 1), ("n3", 2)] {
            cluster.lab.kill(lost)?;
            eventually("the node is down", 30, || Ok(cluster.node_column("n1", lost, "Status")? == "Down"))?;
            cluster.lab.start(lost)?;
            eventually("the node is back", 30, || Ok(cluster.node_column("n1", lost, "Status")? == "Ready"))?;
            for_each_project(|project| project.check(cluster, "3", retained_items(project) + more))?;
        }
        for node in ["n1", "n2", "n3"] {
            ensure!(
                in_netns(daemons(cluster, node)?[0], || get(Ipv4Addr::LOCALHOST, 8080, "/version"))? == "3"
            );
            ensure!(get(cluster.address(node)?, 8080, "/version").is_err());
        }
        Ok(())
    });
}
