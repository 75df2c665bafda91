//! The Compose files of the clusters. Names have a fixed width, so that an object is as large in one cluster as in the
//! other.

pub const REPLICAS: usize = 10;
/// The replicated services of an [`application`].
pub const APPLICATION_SERVICES: usize = 10;

pub fn name(number: usize) -> String {
    format!("stack{number:03}")
}

/// Services that use nothing else. The first has `image`.
pub fn plain(number: usize, services: usize, image: &str) -> String {
    let mut yaml = "services:\n".to_owned();
    for index in 0..services {
        yaml += &service(index, if index == 0 { image } else { "app:1" });
    }
    let subnet = format!("172.{}.0.0/16", 16 + number);
    yaml + &format!("networks:\n  default: {{ipam: {{config: [{{subnet: {subnet}}}]}}}}\n")
}

/// Services with a route, a port, a config, a cron job, and a database whose volume is backed up.
pub fn application(number: usize, settings: &str) -> String {
    let mut yaml = "services:\n".to_owned();
    for index in 1..APPLICATION_SERVICES {
        yaml += &service(index, "app:1");
    }
    yaml += &service(0, "app:1");
    let name = name(number);
    let port = 20_000 + number;
    let subnet = format!("172.{}.{}.0/23", 16 + number / 128, number % 128 * 2);
    yaml + &format!(
        "    depends_on: [db]
    configs: [settings]
    ports: ['{port}:80']
    x-http: ['{name}.example.com=80']
  db:
    image: db:1
    volumes: ['data:/data']
  report:
    image: report:1
    x-cron: {{schedule: '0 3 * * *'}}
configs:
  settings: {{content: '{name} {settings}'}}
secrets:
  backup-keys: {{external: true}}
volumes:
  data:
    x-backup: {{schedule: '0 4 * * *', to: 's3://backups', credentials: backup-keys}}
networks:
  default: {{ipam: {{config: [{{subnet: {subnet}}}]}}}}
"
    )
}

fn service(index: usize, image: &str) -> String {
    format!(
        "  web{index:04}:
    image: {image}
    environment: {{MODE: production, WORKERS: '4'}}
    labels: {{team: shop}}
    deploy:
      replicas: {REPLICAS}
      resources: {{reservations: {{cpus: '0.01', memory: 16M}}}}
"
    )
}
