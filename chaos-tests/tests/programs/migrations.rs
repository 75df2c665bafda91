//! A git sync deploys commits with Alembic migrations for PostgreSQL faster than those can run.

use std::fs;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};

use anyhow::{Result, ensure};
use rswarm_chaos::git_server::GitServer;
use rswarm_chaos::image::packages::{self, DATA_DIR, package_files};

use crate::cluster::{Cluster, eventually, get, scenario};
use crate::{IMAGE, PACKAGES, TOOLS};

const ALEMBIC_PACKAGES: [(&str, &str); 6] = [
    ("python3-alembic", "python3-alembic"),
    ("python3-sqlalchemy", "python3-alembic"),
    ("python3-mako", "python3-alembic"),
    ("python3-markupsafe", "python3-alembic"),
    ("python3-typing-extensions", "python3-typing-extensions"),
    ("python3-psycopg2", "python3-psycopg2"),
];

const COMPOSE: &str = r#"
services:
  db:
    image: @IMAGE
    user: postgres
    command: [dash, -c, "test -s @DATA/PG_VERSION || { initdb -N -D @DATA --locale=C; echo host all all all trust >> @DATA/pg_hba.conf; }; exec postgres -D @DATA -k /tmp -h '*'"]
    healthcheck: {test: pg_isready -h localhost, interval: 1s, start_period: 1m, start_interval: 300ms}
    volumes: ["data:@DATA"]
  migrate:
    image: @IMAGE
    init: true
    command: python3 -m alembic -c /alembic/alembic.ini upgrade rev@V
    restart: "no"
    depends_on: {db: {condition: service_healthy}}
  web:
    image: @IMAGE
    init: true
    command: [dash, -c, "echo @V > /tmp/version; @SERVER"]
    ports: ["8080:80"]
    depends_on: {migrate: {condition: service_completed_successfully}}
  report:
    image: @IMAGE
    command: psql -h db -U postgres -c 'insert into table@V default values'
    x-cron: "@every 10s"
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {data: }
"#;
const SERVER: &str = "exec python3 -m http.server --directory /tmp 80";

/// Without a transaction, an interrupted migration leaves its trace.
const ENVIRONMENT: &str = "
import sqlalchemy
from alembic import context
engine = sqlalchemy.create_engine('postgresql://postgres@db/postgres', isolation_level='AUTOCOMMIT')
context.configure(connection=engine.connect())
context.run_migrations()
";

/// It stays unfinished until the test creates its gate.
const MIGRATION: &str = r#"
import sqlalchemy, time
from alembic import op
revision = 'rev@V'
down_revision = f'rev{@V - 1}' if @V else None
def upgrade():
    op.execute("create table if not exists steps (id serial, step text)")
    op.execute("insert into steps (step) values ('begin@V')")
    while not op.get_bind().scalar(sqlalchemy.text("select to_regclass('gate@V')")):
        time.sleep(0.1)
    op.execute("create table table@V ()")
    op.execute("insert into steps (step) values ('end@V')")
"#;

#[test]
fn commits_that_overtake_each_other_apply_every_migration_once() {
    three_commits("overtaking", |shop| {
        shop.push(3, SERVER)?;
        shop.finish_migration(2)
    });
}

#[test]
fn a_commit_after_a_rolled_back_one_applies_every_migration_once() {
    three_commits("rolledback", |shop| {
        shop.finish_migration(2)?;
        shop.await_status("failed")?;
        shop.push(3, SERVER)
    });
}

/// The second commit has a crashing application. `push_third` is called while its migration runs.
fn three_commits(name: &str, push_third: impl FnOnce(&Shop<'_>) -> Result<()>) {
    let wanted = [&PACKAGES[..], &ALEMBIC_PACKAGES].concat();
    let files = match package_files(&wanted, &TOOLS).expect("dpkg works on Debian") {
        Ok(files) => files,
        Err(why) => return rswarm_testing::skip_missing_program!("{why}"),
    };
    let migrations = ["0", "1", "2", "3"]
        .map(|version| (format!("alembic/versions/{version}.py"), MIGRATION.replace("@V", version)));
    let mut texts = vec![
        ("alembic/alembic.ini", "[alembic]\nscript_location = /alembic\n"),
        ("alembic/env.py", ENVIRONMENT),
    ];
    texts.extend(migrations.iter().map(|(path, text)| (path.as_str(), text.as_str())));

    scenario(name, 2, 1, |cluster| {
        let archive = cluster.state("n1").join("programs.tar");
        fs::write(&archive, packages::image(IMAGE, files, &texts)?)?;
        cluster.ok("n1", &["image", "load", "--input", &archive.display().to_string()])?;
        let shop = Shop::deploy(cluster)?;

        shop.push(1, SERVER)?;
        shop.await_migration(1)?;
        shop.push(2, "exit 1")?;
        shop.finish_migration(1)?;
        shop.await_migration(2)?;
        push_third(&shop)?;
        shop.finish_migration(3)?;
        shop.await_status("synced")?;

        let listing = cluster.ok("n1", &["sync", "ls"])?;
        ensure!(!listing.contains("shop_migrate"), "{listing}");
        let steps = shop.sql("select string_agg(step, ' ' order by id) from steps")?;
        ensure!(steps == "begin0 end0 begin1 end1 begin2 end2 begin3 end3", "{steps}");
        ensure!(shop.sql("select * from alembic_version")? == "rev3");
        eventually("the third commit serves", 20, || {
            Ok(get(cluster.address("n1")?, 8080, "/version")? == "3\n")
        })?;
        eventually("its cron job has run", 30, || Ok(shop.sql("select count(*) from table3")? != "0"))
            .map(drop)
    });
}

struct Shop<'a> {
    cluster: &'a Cluster,
    repository: GitServer,
}

impl<'a> Shop<'a> {
    fn deploy(cluster: &'a Cluster) -> Result<Self> {
        // The repository is served only on this machine's address in the lab's network.
        let route = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        route.connect((cluster.address("n1")?, 80))?;
        let shop = Self {
            cluster,
            repository: GitServer::serve(TcpListener::bind((route.local_addr()?.ip(), 0))?)?,
        };
        shop.commit(0, SERVER)?;
        cluster.ok(
            "n1",
            &[
                "sync",
                "add",
                "--yes",
                "--detach",
                "--insecure",
                "--interval=2s",
                "--name=ops",
                &shop.repository.url(),
            ],
        )?;
        shop.finish_migration(0)?;
        shop.await_status("synced")?;
        Ok(shop)
    }

    fn commit(&self, version: u32, server: &str) -> Result<String> {
        let file = COMPOSE.replace("@IMAGE", IMAGE).replace("@DATA", DATA_DIR).replace("@SERVER", server);
        self.repository.commit(&[("shop/compose.yaml", &file.replace("@V", &version.to_string()))])
    }

    fn push(&self, version: u32, server: &str) -> Result<()> {
        let commit = self.commit(version, server)?;
        eventually("the commit is submitted", 20, || {
            Ok(self.cluster.inspect("n1", "sync", "ops")?["Stacks"][0]["AppliedCommit"] == commit)
        })
        .map(drop)
    }

    fn await_status(&self, status: &str) -> Result<()> {
        eventually(&format!("the stack is {status}"), 60, || {
            let stack = self.cluster.inspect("n1", "sync", "ops")?["Stacks"][0].take();
            ensure!(stack["State"] == status, "{stack}");
            Ok(true)
        })
        .map(drop)
    }

    fn await_migration(&self, version: u32) -> Result<()> {
        eventually(&format!("migration {version} has begun"), 60, || {
            Ok(self.sql("select step from steps")?.contains(&format!("begin{version}")))
        })
        .map(drop)
    }

    fn finish_migration(&self, version: u32) -> Result<()> {
        self.await_migration(version)?;
        self.sql(&format!("create table gate{version} ()")).map(drop)
    }

    fn sql(&self, query: &str) -> Result<String> {
        Ok(self
            .cluster
            .ok("n1", &["exec", "shop_db.1", "psql", "-h", "/tmp", "-Atc", query])?
            .trim()
            .to_owned())
    }
}
