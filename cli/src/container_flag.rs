//! `--container`, which selects one container of a task.

#[derive(Debug, Default, clap::Args)]
pub(crate) struct ContainerFlag {
    /// Container to use, if the task has several [default: the first]
    #[arg(long, value_name = "NAME")]
    container: Option<String>,
}

impl ContainerFlag {
    /// Adds the container to the name of a task or service. Unlike a new field, an older manager rejects this form.
    pub(crate) fn qualify_name(&self, object: &str) -> String {
        self.container.as_ref().map_or_else(|| object.to_owned(), |name| format!("{object}:{name}"))
    }
}
