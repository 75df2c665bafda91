//! `--container`, which selects one container of a task.

#[derive(Debug, Default, clap::Args)]
pub(crate) struct ContainerFlag {
    /// Container to use, if the task has several [default: the first]
    #[arg(long, value_name = "NAME")]
    container: Option<String>,
}

impl ContainerFlag {
    /// Appends `:CONTAINER` to the name of a task or service. An older manager rejects this form, whereas it would
    /// ignore a new request field.
    pub(crate) fn qualify_name(&self, object: &str) -> String {
        self.container.as_ref().map_or_else(|| object.to_owned(), |name| format!("{object}:{name}"))
    }
}
