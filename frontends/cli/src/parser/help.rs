//! Help text: a one-screen overview of the commands by group, and usage examples for each command.

use clap::Command;

/// All commands in groups.
pub const COMMAND_GROUPS: &[(&str, &[&str])] = &[
    ("Cluster", &["init", "join", "join-token", "leave", "rejoin", "update", "ca", "backup", "restore"]),
    ("Monitoring", &["status", "doctor", "why", "inspect", "events", "alert", "version", "ui", "dashboard"]),
    ("Objects", &["service", "cron", "sync", "node", "network", "volume", "secret", "config", "http"]),
    (
        "Containers",
        &[
            "stack",
            "up",
            "down",
            "restart",
            "compose",
            "run",
            "ps",
            "exec",
            "attach",
            "logs",
            "cp",
            "top",
            "stats",
            "pause",
            "unpause",
            "stop",
            "kill",
            "port-forward",
        ],
    ),
    ("Kubernetes", &["apply", "delete", "convert", "kubeconfig"]),
    ("Images", &["build", "builder", "commit", "image", "login", "logout"]),
    ("Access", &["auth", "user", "role", "token", "namespace", "audit", "unlock", "unlock-key"]),
    ("Testing", &["lab", "drill", "sim", "bench"]),
    ("Machine", &["context", "daemon", "prepare-shutdown", "completion"]),
];

/// Commands and usage examples. The empty command is `rswarm` itself.
pub const EXAMPLES: &[(&str, &[&str])] = &[
    ("", &["rswarm init"]),
    ("alert add", &["rswarm alert add ops --webhook https://hooks.example.com/rswarm"]),
    ("alert silence", &["rswarm alert silence n2 --for 2h", "rswarm alert silence --all --namespace shop"]),
    ("apply", &["rswarm apply -f manifests/", "rswarm apply -k overlays/prod --stack shop"]),
    ("attach", &["rswarm attach web.1"]),
    ("auth login", &["rswarm auth login n1", "rswarm auth login n1 --oidc --ca-hash HASH"]),
    (
        "backup",
        &[
            "rswarm backup -o cluster.backup",
            "rswarm backup set --schedule @daily --to s3://backups/prod --credentials backup",
        ],
    ),
    (
        "build",
        &[
            "rswarm build -t web .",
            "rswarm build --target test --shell .",
            "rswarm build --secret id=npm,src=.npmrc -t registry.example.com/web:2 --push .",
        ],
    ),
    ("builder du", &["rswarm builder du --filter type=exec.cachemount"]),
    ("builder prune", &["rswarm builder prune", "rswarm builder prune -f --filter until=7d"]),
    ("ca", &["rswarm ca", "rswarm ca --rotate"]),
    ("commit", &["rswarm commit web.1 web:debug"]),
    ("completion", &["source <(rswarm completion bash)"]),
    ("compose cp", &["rswarm compose cp db:/tmp/dump.sql ."]),
    ("compose exec", &["rswarm compose exec web sh", "rswarm compose exec -T db psql -U postgres"]),
    ("compose logs", &["rswarm compose logs -f web"]),
    ("compose port", &["rswarm compose port web 80"]),
    ("compose ps", &["rswarm compose ps", "rswarm compose ps -p shop --all"]),
    ("compose run", &["rswarm compose run --rm web python manage.py shell"]),
    ("config create", &["rswarm config create nginx.conf ./nginx.conf"]),
    ("config update", &["rswarm config update nginx.conf ./nginx.conf"]),
    ("context create", &["rswarm context create prod ssh://root@n1"]),
    ("context docker", &["rswarm context docker"]),
    ("cp", &["rswarm cp web.1:/etc/nginx/nginx.conf .", "rswarm cp page.html web.1:/usr/share/nginx/html/"]),
    (
        "cron create",
        &["rswarm cron create --name report --schedule '30 2 * * *' --timezone Europe/Berlin reports:1"],
    ),
    ("cron logs", &["rswarm cron logs -f report", "rswarm cron logs report-20270327-0230"]),
    ("cron update", &["rswarm cron update --schedule @hourly --image reports:2 report"]),
    ("sync add", &["rswarm sync add https://git.example.org/ops/stacks.git --token-file token"]),
    ("dashboard", &["rswarm dashboard"]),
    ("doctor", &["rswarm doctor", "rswarm doctor --bundle support.tar.gz"]),
    ("down", &["rswarm down", "rswarm down --volumes -p shop"]),
    ("events", &["rswarm events --since 10m", "rswarm events -f --filter service=web --format json"]),
    ("exec", &["rswarm exec -it web.1 sh", "rswarm exec web cat /etc/hosts"]),
    ("http enable", &["rswarm http enable --acme-email ann@example.com"]),
    ("http import", &["rswarm http import acme.json"]),
    ("http ls", &["rswarm http ls --filter service=web"]),
    ("http stats", &["rswarm http stats", "rswarm http stats --during 10s --filter service=web"]),
    ("http update", &["rswarm http update --trusted-add 10.0.0.0/8 --access-log"]),
    ("http why", &["rswarm http why https://example.com/api"]),
    ("image load", &["rswarm image load -i web.tar"]),
    ("image ls", &["rswarm image ls --filter reference='nginx:*'"]),
    ("image prune", &["rswarm image prune -a --filter until=24h"]),
    ("image pull", &["rswarm image pull nginx:1.27"]),
    ("init", &["rswarm init", "rswarm init --advertise-addr eth1"]),
    ("inspect", &["rswarm inspect web.1", "rswarm inspect --format '{{.Spec.Role}}' n2"]),
    ("join", &["rswarm join --token TOKEN 10.0.0.1:2377"]),
    ("kubeconfig", &["rswarm kubeconfig", "rswarm kubeconfig --role viewer --expires 12h"]),
    ("join-token", &["rswarm join-token worker", "rswarm join-token --rotate manager"]),
    ("kill", &["rswarm kill web.1", "rswarm kill -s HUP web.1"]),
    ("login", &["rswarm login -u ann registry.example.com"]),
    ("logs", &["rswarm logs -f web", "rswarm logs --tail 20 web.1", "rswarm logs --grep error --since 1h"]),
    ("network can", &["rswarm network can web db:5432"]),
    (
        "network create",
        &["rswarm network create backend", "rswarm network create --isolated --subnet 10.9.0.0/24 db"],
    ),
    ("node ls", &["rswarm node ls --usage", "rswarm node ls --filter role=manager -q"]),
    ("node ps", &["rswarm node ps", "rswarm node ps n2 --filter desired-state=running"]),
    (
        "node update",
        &[
            "rswarm node update --availability drain n2",
            "rswarm node update --label-add disk=ssd n2",
            "rswarm node update --http=false n2",
        ],
    ),
    ("port-forward", &["rswarm port-forward web.1 8080:80"]),
    ("prepare-shutdown", &["rswarm prepare-shutdown"]),
    ("ps", &["rswarm ps", "rswarm ps -q --filter name=web"]),
    ("restart", &["rswarm restart web", "rswarm restart -p shop"]),
    ("restore", &["rswarm restore cluster.backup"]),
    ("role grant", &["rswarm role grant editor --group dev --namespace shop"]),
    ("run", &["rswarm run -it alpine sh", "rswarm run -d --network backend redis"]),
    (
        "secret create",
        &["rswarm secret create db_password ./password", "openssl rand -hex 20 | rswarm secret create key -"],
    ),
    (
        "service create",
        &[
            "rswarm service create --name web --replicas 3 -p 8080:80 nginx",
            "rswarm service create --name db --mount type=volume,src=db,dst=/data redis",
            "rswarm service create --mode global --name agent rswarm/demo",
        ],
    ),
    ("service inspect", &["rswarm service inspect --pretty web"]),
    ("service ls", &["rswarm service ls --format '{{.Name}} {{.Replicas}}'"]),
    ("service ps", &["rswarm service ps --no-trunc web"]),
    ("service promote", &["rswarm service promote web"]),
    ("service rollback", &["rswarm service rollback web"]),
    ("service scale", &["rswarm service scale web=5 worker=2"]),
    (
        "service update",
        &[
            "rswarm service update --image nginx:1.27 web",
            "rswarm service update --env-add LEVEL=debug --publish-add 8081:81 web",
            "rswarm service update --force web",
        ],
    ),
    ("stack config", &["rswarm stack config -c compose.yaml"]),
    (
        "stack deploy",
        &[
            "rswarm stack deploy -c compose.yaml shop",
            "rswarm stack deploy -c compose.yaml -c production.yaml --prune --dry-run shop",
        ],
    ),
    ("stack logs", &["rswarm stack logs -f --tail 20 shop"]),
    ("stack rollback", &["rswarm stack rollback shop", "rswarm stack rollback --to 3 shop"]),
    ("stop", &["rswarm stop web.1", "rswarm stop -t 60 db.1"]),
    ("token create", &["rswarm token create ci --role editor --namespace shop --expires 90d"]),
    ("ui", &["rswarm ui", "rswarm ui --port 8080 --no-open"]),
    ("up", &["rswarm up", "rswarm up --build", "rswarm up -f compose.yaml -f production.yaml -p shop"]),
    ("update", &["rswarm update --task-history-limit 3", "rswarm update --api-addr :2378"]),
    ("user add", &["rswarm user add ann --role viewer --namespace shop"]),
    ("volume backup ls", &["rswarm volume backup ls", "rswarm volume backup ls db"]),
    (
        "volume backup set",
        &[
            "rswarm volume backup set db --schedule @hourly --to node:n2",
            "rswarm volume backup set db --to s3://backups/prod --credentials backup --keep-daily 14",
        ],
    ),
    ("volume create", &["rswarm volume create db"]),
    ("why", &["rswarm why web.1", "rswarm why n2"]),
];

/// The column at which each group's command names begin in the top-level help.
const INDENT: usize = 13;
/// The width at which the top-level help is wrapped, to fit a narrow terminal.
const TERMINAL_WIDTH: usize = 80;

/// Adds examples to each command, and groups the top-level commands.
pub fn with_help_text(root: Command) -> Command {
    let root = with_examples(root, "");
    if !root.has_subcommands() {
        return root;
    }
    let screen = top_level_help(&root);
    root.override_help(screen)
}

fn with_examples(command: Command, path: &str) -> Command {
    let command = command.mut_subcommands(|command| {
        let path = format!("{path} {}", command.get_name());
        with_examples(command, path.trim_start())
    });
    match format_examples(&command, path) {
        Some(text) => command.after_help(text),
        None => command,
    }
}

fn format_examples(command: &Command, path: &str) -> Option<String> {
    let (_, lines) = EXAMPLES.iter().find(|(named, _)| *named == path)?;
    let header = command.get_styles().get_header();
    let lines: String = lines.iter().map(|line| format!("\n  {line}")).collect();
    Some(format!("{header}Examples:{header:#}{lines}"))
}

/// The top-level help.
fn top_level_help(root: &Command) -> String {
    let header = root.get_styles().get_header();
    let about = root.get_about().map(ToString::to_string).unwrap_or_default();
    let groups: String = COMMAND_GROUPS
        .iter()
        .map(|(group, names)| {
            let space = " ".repeat(INDENT - group.len() - 1);
            format!("{header}{group}:{header:#}{space}{}\n", wrap_names(names))
        })
        .collect();
    let examples = format_examples(root, "").unwrap_or_default();
    format!(
        "{about}\n\n\
         {header}Usage:{header:#} rswarm [OPTIONS] COMMAND [--namespace NAME]\n\n\
         {groups}\n\
         {examples}\n\n\
         {header}Options:{header:#}\n  \
         -H URL         Node to connect to, such as ssh://root@n1 [env: RSWARM_HOST]\n  \
         --stale        Allow stale reads (works without a leader)\n\n\
         Run `rswarm help` for all commands, or `rswarm help COMMAND` for details.\n"
    )
}

/// Comma-separated names, wrapped onto as many lines as needed.
fn wrap_names(names: &[&str]) -> String {
    let mut text = String::new();
    let mut column = INDENT;
    for (at, name) in names.iter().enumerate() {
        let name = if at + 1 == names.len() { (*name).to_owned() } else { format!("{name},") };
        if column + 1 + name.len() > TERMINAL_WIDTH {
            text += &format!("\n{}", " ".repeat(INDENT));
            column = INDENT;
        } else if at > 0 {
            text.push(' ');
            column += 1;
        }
        text += &name;
        column += name.len();
    }
    text
}
