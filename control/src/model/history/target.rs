//! Chooses the target of a rollback, among revisions or releases alike.

/// What a rollback asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Selector {
    /// The latest earlier version that has served and is not withdrawn.
    Default,
    /// The entry with this number, whatever became of it.
    Named(u64),
    /// The preceding entry if it has served, so that two rollbacks toggle as in Swarm. Otherwise like `Default`.
    Previous,
}

impl Selector {
    /// The selector of a service's rollback, given its `--to`.
    pub fn for_service(to: Option<u64>) -> Self {
        to.map_or(Self::Previous, Self::Named)
    }

    /// The selector of a stack's rollback, given its `--to`.
    pub fn for_stack(to: Option<u64>) -> Self {
        to.map_or(Self::Default, Self::Named)
    }
}

/// The revision or release that a rollback returns to.
#[derive(Debug)]
pub struct Target<'a, T> {
    /// The revision or release.
    pub entry: &'a T,
    /// Its version.
    pub version: u64,
    /// How far it can be trusted.
    pub standing: Standing,
}

/// How far a revision or release can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It has served, and is not withdrawn. Only a rollback to such an entry skips the rollout strategy.
    Good,
    /// It has served, but a rollback has undone it.
    Withdrawn,
    /// It has failed, or was replaced before it had served.
    NeverServed,
}

impl Standing {
    pub(crate) fn new(has_served: bool, is_withdrawn: bool) -> Self {
        match (has_served, is_withdrawn) {
            (false, _) => Self::NeverServed,
            (true, true) => Self::Withdrawn,
            (true, false) => Self::Good,
        }
    }

    /// The warning for a rollback to `subject`, such as `release 3 of shop`.
    pub(crate) fn warning(self, subject: &str) -> Option<String> {
        let flaw = match self {
            Self::Good => return None,
            Self::Withdrawn => "was rolled back before",
            Self::NeverServed => "has never rolled out successfully",
        };
        Some(format!("{subject} {flaw}, so it is deployed like a new version"))
    }
}

/// An entry that a rollback could return to.
pub(crate) struct Candidate<'a, T> {
    pub number: u64,
    pub target: Target<'a, T>,
    /// Whether returning to it undoes the latest change.
    pub is_earlier: bool,
}

/// Selects among candidates, which are ordered from the oldest to the newest.
pub(crate) fn rollback_target<T>(
    history: Vec<Candidate<'_, T>>,
    selector: Selector,
) -> Option<Target<'_, T>> {
    let previous = history.last().filter(|last| last.target.standing != Standing::NeverServed);
    let number = match selector {
        Selector::Named(number) => Some(number),
        Selector::Previous => previous.map(|previous| previous.number),
        Selector::Default => None,
    };
    let eligible = history.into_iter().filter(|candidate| match number {
        Some(number) => candidate.number == number,
        None => candidate.is_earlier && candidate.target.standing == Standing::Good,
    });
    eligible.map(|candidate| candidate.target).max_by_key(|target| target.version)
}
