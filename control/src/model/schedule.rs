//! Schedules of cron jobs and backups. [`crate::schedule`] evaluates them.

declare! {
    /// A recurring schedule: cron expressions and their time zone.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct Schedule [level 7] [wire Schedule, or default] {
        /// Cron expressions, as the user wrote them. A time is scheduled if any of them matches.
        pub expressions: Vec<String>,
        /// The IANA name of the time zone; empty for UTC.
        pub timezone: String,
    }
}
