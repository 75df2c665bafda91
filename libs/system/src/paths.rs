//! A list of paths that is shortened for a message.

use std::fmt;

/// The maximum number of paths that a message lists.
const PATHS_MAX: usize = 10;

/// The first few paths of a list, and the total count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names and types say it")]
pub struct PathSample {
    pub paths: Vec<String>,
    pub count: u64,
}

impl PathSample {
    /// Counts `path`, and adds it to the sample unless the sample is full.
    pub fn add(&mut self, path: &str) {
        self.paths.extend((self.paths.len() < PATHS_MAX).then(|| path.to_owned()));
        self.count += 1;
    }
}

impl fmt::Display for PathSample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let paths: Vec<String> = self.paths.iter().map(|path| path.escape_debug().to_string()).collect();
        f.write_str(&paths.join(", "))?;
        match self.count.saturating_sub(paths.len() as u64) {
            0 => Ok(()),
            others => write!(f, " and {others} more"),
        }
    }
}
