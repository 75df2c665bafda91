//! PostgreSQL keeps every acknowledged row through moves, rollbacks, removals and the loss of nodes.

use std::cell::Cell;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Result, ensure};

use crate::cluster::{Cluster, eventually, scenario};
use rswarm_chaos::image::packages::{self, DATA_DIR, package_files};

const IMAGE: &str = "debian/postgres:1";
const PACKAGES: [(&str, &str); 2] = [("postgresql-1*", "postgresql"), ("postgresql-client-1*", "postgresql")];

struct Shop<'a> {
    cluster: &'a Cluster,
    rows: Cell<u64>,
}

impl Shop<'_> {
    fn ok(&self, line: &str) -> Result<String> {
        self.cluster.ok("n1", &line.split(' ').collect::<Vec<_>>())
    }

    fn deploy(&self, constraints: &str) -> Result<()> {
        let file = self.cluster.state("n1").join("shop.yaml");
        let text = format!(
            r#"
services:
  db:
    image: {IMAGE}
    user: postgres
    stop_signal: SIGINT
    command: [dash, -c, "test -s {DATA_DIR}/PG_VERSION || initdb -N -D {DATA_DIR} --locale=C; exec postgres -D {DATA_DIR} -k /tmp"]
    volumes: ["data:{DATA_DIR}"]
    deploy:
      placement: {{constraints: [{constraints}]}}
      restart_policy: {{delay: 1s}}
      update_config: {{monitor: 1s}}
      rollback_config: {{monitor: 1s}}
volumes:
  data:
"#
        );
        fs::write(&file, text)?;
        self.ok(&format!("stack deploy --detach=false -c {} shop", file.display())).map(drop)
    }

    /// Checks that the database runs on this node and has all rows, and adds one.
    fn check(&self, node: &str) -> Result<()> {
        let task = self.cluster.wait_for_replicas("n1", "shop_db", 1, 30)?.remove(0);
        ensure!(task.node == node, "the database runs on {} instead of {node}", task.node);
        eventually("the database accepts queries", 30, || {
            sql(self.cluster, "create table if not exists orders (note text)").map(|_| true)
        })?;
        let rows: u64 = sql(self.cluster, "select count(*) from orders")?.trim().parse()?;
        ensure!(rows >= self.rows.get(), "{rows} of {} rows are left on {node}", self.rows.get());
        sql(self.cluster, INSERT)?;
        self.rows.set(rows + 1);
        Ok(())
    }

    fn under_load(&self, action: impl FnOnce() -> Result<String>) -> Result<()> {
        let is_done = AtomicBool::new(false);
        let cluster = self.cluster;
        thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let attempts = (0..).take_while(|_| !is_done.load(Ordering::Relaxed));
                attempts.filter(|_| sql(cluster, INSERT).is_ok()).count() as u64
            });
            let result = action();
            is_done.store(true, Ordering::Relaxed);
            self.rows.set(self.rows.get() + writer.join().expect("the writer does not panic"));
            result.map(drop)
        })
    }
}

const INSERT: &str = "insert into orders values (repeat('x', 1000))";

fn sql(cluster: &Cluster, query: &str) -> Result<String> {
    cluster.ok("n1", &["exec", "shop_db.1", "psql", "-h", "/tmp", "-Atc", query])
}

fn with_shop(name: &str, test: impl FnOnce(&Shop<'_>) -> Result<()>) {
    let files = match package_files(&PACKAGES, &["/usr/bin/dash"]).expect("dpkg works on Debian") {
        Ok(files) => files,
        Err(why) => return rswarm_testing::skip_missing_program!("{why}"),
    };
    scenario(name, 3, 1, |cluster| {
        let shop = Shop { cluster, rows: Cell::new(0) };
        let file = cluster.state("n1").join("postgres.tar");
        fs::write(&file, packages::image(IMAGE, files, &[])?)?;
        shop.ok(&format!("image load --input {}", file.display()))?;
        shop.deploy("node.hostname==n2")?;
        shop.check("n2")?;
        test(&shop)
    });
}

#[test]
fn a_database_has_every_row_after_moves_a_rollback_and_a_new_deployment() {
    with_shop("volume-moves", |shop| {
        let plan = shop.ok("service update --dry-run --constraint-rm node.hostname==n2 --constraint-add node.hostname==n3 shop_db")?;
        ensure!(plan.contains("Volume shop_data (") && plan.contains("MB) moves with shop_db.1"), "{plan}");
        shop.deploy("node.hostname==n3")?;
        shop.check("n3")?;
        shop.ok("stack rollback shop")?;
        shop.check("n2")?;
        shop.deploy("")?;
        shop.check("n2")?;
        for node in ["n1", "n3"] {
            shop.under_load(|| shop.ok(&format!("volume move shop_data --to {node}")))?;
            shop.check(node)?;
        }
        shop.ok("stack rm shop")?;
        shop.deploy("")?;
        shop.check("n3")?;

        for name in ["second", "third"] {
            shop.cluster.create("n1", name, &["--mount", &format!("src={name},dst=/data")])?;
            shop.ok(&format!("volume move {name} --to n3"))?;
        }
        shop.ok("node update --availability pause n1")?;
        shop.under_load(|| shop.ok("node update --availability drain --move-volumes n3"))?;
        let current = shop.ok("volume ls --cluster --filter state=current --format {{.Node}}")?;
        ensure!(current == "n2\nn2\nn2\n", "{current}");
        shop.check("n2")
    });
}

#[test]
fn a_database_waits_for_its_files_instead_of_starting_empty() {
    with_shop("volume-losses", |shop| {
        let cluster = shop.cluster;
        shop.deploy("")?;
        shop.ok("service scale shop_db=0")?;
        let data = cluster.state("n2").join("volumes/shop_data");
        let away = cluster.state("n2").join("away");
        fs::rename(&data, &away)?;
        shop.ok("service scale --detach shop_db=1")?;
        eventually("the task fails", 10, || Ok(shop.ok("status")?.contains("is missing on this node")))?;
        fs::rename(&away, &data)?;
        shop.check("n2")?;

        cluster.rejects("n2", &["leave"], "volume shop_data (shop_db)")?;
        cluster.ok("n2", &["leave", "--force", "--keep-volumes"])?;
        eventually("the volume is lost", 10, || Ok(shop.ok("volume ls --cluster")?.contains(" lost ")))?;
        ensure!(cluster.running("n1", "shop_db")?.is_empty(), "the database has started without its data");
        shop.ok("node rm n2")?;
        let token = shop.ok("join-token -q worker")?;
        let manager = cluster.lab.node("n1").address()?;
        cluster.ok("n2", &["join", "--token", token.trim(), &format!("{manager}:2377")])?;
        shop.check("n2")
    });
}
