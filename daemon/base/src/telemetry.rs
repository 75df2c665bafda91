//! The daemon's log: one line per event, on standard error.

use std::io::IsTerminal;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// The log filter if `RUST_LOG` sets none. openraft would warn about every heartbeat to a manager that is down.
const DEFAULT_FILTER: &str = "info,openraft=warn,openraft::core::heartbeat=error";

/// Starts logging and recording panics. `RUST_LOG` takes directives such as `debug` or `info,rswarm::agent=trace`.
pub fn init() {
    crate::supervisor::install_panic_hook();
    let directives = std::env::var(EnvFilter::DEFAULT_ENV).ok();
    let filter = directives
        .and_then(|directives| EnvFilter::try_new(with_crate_targets(&directives)).ok())
        .unwrap_or_else(|| EnvFilter::new(DEFAULT_FILTER));
    let color =
        std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|it| it.is_empty());
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(color)
        .with_target(true)
        // A failure to write a log line, for example on a full disk, must not crash the thread that logs.
        .log_internal_errors(false);
    // Tests call this repeatedly; only the first call has an effect.
    let _ = if is_journal() { builder.event_format(JournalFormat).try_init() } else { builder.try_init() };
}

/// Lets `rswarm::MODULE` name a module of the daemon in whichever of its crates it is.
fn with_crate_targets(directives: &str) -> String {
    let mut all = vec![directives.to_owned()];
    for directive in directives.split(',') {
        let Some(module) = directive.trim().strip_prefix("rswarm::") else { continue };
        let is_crate = module.starts_with("agent") || module.starts_with("manager");
        let prefix = if is_crate { "rswarm_" } else { "rswarm_base::" };
        all.push(format!("{prefix}{module}"));
    }
    all.join(",")
}

/// Whether standard error is connected to the journal (`$JOURNAL_STREAM` in `systemd.exec(5)`).
pub fn is_journal() -> bool {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else { return false };
    rustix::fs::fstat(std::io::stderr())
        .is_ok_and(|file| stream == format!("{}:{}", file.st_dev, file.st_ino))
}

/// Formats log lines for journald: with a priority prefix (`sd-daemon(3)`), and without a timestamp, which the journal
/// adds.
struct JournalFormat;

impl<S, N> FormatEvent<S, N> for JournalFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut out: Writer<'_>,
        event: &Event<'_>,
    ) -> std::fmt::Result {
        let priority = match *event.metadata().level() {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 6,
            _ => 7,
        };
        let mut text = format!("{}: ", event.metadata().target());
        context.format_fields(Writer::new(&mut text), event)?;
        text.lines().try_for_each(|line| writeln!(out, "<{priority}>{line}"))
    }
}

#[cfg(test)]
mod tests {
    use super::with_crate_targets;
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    #[test]
    fn a_directive_finds_its_module_in_every_crate_of_the_daemon() {
        for (module, target) in [
            ("agent", "rswarm_agent::session"),
            ("manager::leader", "rswarm_manager::leader"),
            ("telemetry", module_path!()),
            ("api", "rswarm::api::set"),
        ] {
            let filter: Targets =
                with_crate_targets(&format!("info,rswarm::{module}=trace")).parse().unwrap();
            assert!(filter.would_enable(target, &Level::TRACE), "{module}");
            assert!(!filter.would_enable("rswarm_base::clock", &Level::TRACE), "{module}");
        }
    }
}
