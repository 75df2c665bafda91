//! Volumes as cluster objects: which node has the current copy of a volume's data, and which copies the nodes report.

use crate::ids::NodeId;
use crate::time::Timestamp;
use std::time::Duration;

declare! {
    /// Data that exists on one node and that services write to. It outlives those services.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Volume [level 7] [wire ClusterVolume] {
        /// The volume's name with its placeholders expanded, or `OWNER:PATH` for a host path.
        pub name: String,
        /// The index of the log entry that last changed the volume.
        pub version: u64,
        /// The kind of storage.
        pub kind: VolumeKind,
        /// Which nodes see the same data. Never [`VolumeScope::Auto`].
        pub scope: VolumeScope,
        /// Whether the volume has a home node, and if not, why.
        pub state: VolumeState,
        /// The home node, which holds the current copy of the data. For scopes other than `single`, the node that tasks
        /// prefer.
        pub home: Option<NodeId>,
        /// Identifies the current copy. Derived from the time, so that a restored cluster does not reuse a generation.
        pub generation: u64,
        /// Where the home node gets the current copy from.
        pub origin: VolumeOrigin,
        /// The generation of the copy that [`VolumeOrigin::Copy`] refers to.
        pub source_generation: u64,
        /// Tasks assigned before this log index use an outdated copy, and are replaced.
        pub restart_before: u64,
        /// When the home node last changed.
        pub placed_at: Timestamp [wire placed_at_ms],
        /// The hostname of the previous home node; set while the volume has no home node.
        pub former_home: String,
        /// Whether several slots are waiting for a home node to be chosen.
        pub has_group: bool,
        /// The move in progress.
        pub transfer: Option<VolumeMove>,
        /// The generation of the last aborted move. The home node lets containers use its copy again only once it sees
        /// this value.
        pub aborted: u64,
        /// Why the last move failed; empty if it did not.
        pub failure: String,
        /// When the last move failed.
        pub failed_at: Timestamp [wire failed_at_ms],
        /// Stale copies that have been marked to be kept or deleted.
        pub stale: Vec<StaleCopy>,
        /// Describes data that was abandoned, until a user dismisses it.
        pub notice: String,
    }
}

impl Volume {
    /// Whether a node's active copy is from before the volume's deletion.
    pub(crate) fn has_deleted_copy_on(&self, node: NodeId) -> bool {
        self.stale.iter().any(|copy| copy.node == node && copy.must_set_aside)
    }

    /// A new, unplaced volume.
    pub fn new(name: &str, kind: VolumeKind) -> Self {
        Self {
            name: name.to_owned(),
            version: 0,
            kind,
            scope: VolumeScope::Node,
            state: VolumeState::Unplaced,
            home: None,
            generation: 0,
            origin: VolumeOrigin::Existing,
            source_generation: 0,
            restart_before: 0,
            placed_at: Timestamp::default(),
            former_home: String::new(),
            has_group: false,
            transfer: None,
            aborted: 0,
            failure: String::new(),
            failed_at: Timestamp::default(),
            stale: Vec::new(),
            notice: String::new(),
        }
    }

    /// The home node, if the volume's scope is `single`, so that no other node has current data.
    pub fn single_scope_home_node(&self) -> Option<NodeId> {
        self.home.filter(|_| self.scope == VolumeScope::Single)
    }

    /// Whether a move has stopped the volume's tasks.
    pub fn is_finalizing(&self) -> bool {
        self.transfer.as_ref().is_some_and(|transfer| transfer.finalizing)
    }

    /// The home node, and the target node of any move in progress.
    pub fn home_and_target(&self) -> impl Iterator<Item = NodeId> {
        self.home.into_iter().chain(self.transfer.as_ref().map(|transfer| transfer.target))
    }

    /// Describes the volume for messages: `volume data` or `host path /srv/data`.
    pub fn describe(&self) -> String {
        match self.name.split_once(':').filter(|_| self.kind == VolumeKind::HostPath) {
            Some((_, path)) => format!("host path {path}"),
            None => format!("volume {}", self.name),
        }
    }
}

declare! {
    /// The kind of storage that holds a volume's data.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum VolumeKind [level 7] [wire VolumeKind] {
        /// A named volume in the node's volume store.
        Named = "named",
        /// An anonymous volume of one slot of a Compose project.
        Anonymous = "anonymous",
        /// A named volume on a disk or in a directory of the node.
        Device = "device",
        /// A writable bind mount.
        HostPath = "host-path",
    }
}

impl VolumeKind {
    /// Whether rswarm owns the files, so that copies have generations and can be moved.
    pub fn is_managed(self) -> bool {
        matches!(self, Self::Named | Self::Anonymous)
    }
}

declare! {
    /// Which nodes see the same data through a mount.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum VolumeScope [level 7] {
        /// Not declared; inferred from the services that use the mount.
        #[default]
        Auto = "auto" [level 0],
        /// One node has the current copy.
        Single = "single",
        /// Each node has data of its own.
        Node = "node",
        /// Several nodes mount the same storage at this path.
        Shared = "shared",
    }
}

declare! {
    /// Whether a volume has a home node, and if not, why.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum VolumeState [level 7] [wire VolumeState] {
        /// No home node yet; the node of the next task becomes the home node.
        Unplaced = "unplaced",
        /// The home node is known.
        Placed = "placed",
        /// Several copies exist, and it is not yet known which one is current.
        Undecided = "undecided",
        /// The copies contradict the cluster's record, so only a user can choose one.
        Conflicted = "conflicted",
        /// The home node has left the cluster.
        Lost = "lost",
    }
}

declare! {
    /// Where a volume's home node gets the current copy from. Any other copy under that name becomes stale.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum VolumeOrigin [level 7] [wire VolumeOrigin] {
        /// The node's existing copy, or else a new empty copy.
        Existing,
        /// An existing copy that was never assigned a generation, or else a new empty copy.
        Unstamped,
        /// A new empty copy.
        Empty,
        /// The node's copy of an earlier generation, or the copy that a move has transferred.
        Copy,
        /// The home node has confirmed that it has the copy, so the copy is never recreated.
        Stored,
    }
}

declare! {
    /// A move of a volume. The volumes of a placement group move together, and share the generation.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct VolumeMove [level 7] [wire VolumeMove] {
        /// The node that the volume moves to.
        pub target: NodeId,
        /// The generation of the copy on the target node.
        pub generation: u64,
        /// Whether the tasks are stopped for the last round of copying.
        pub finalizing: bool,
        /// The move is aborted if the last round is expected to take longer; zero for no limit.
        pub downtime_max: Duration [wire downtime_max_ns],
    }
}

declare! {
    /// An outdated copy of a volume on a node, and when it is deleted.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct StaleCopy [level 7] [wire StaleCopy] {
        /// The node that has the copy.
        pub node: NodeId,
        /// The copy's generation.
        pub generation: u64,
        /// When the copy is deleted, if it was left behind by a move or by the volume's deletion.
        pub expires_at: Option<Timestamp> [wire expires_at_ms],
        /// Whether the node should delete the volume copy now.
        pub discard: bool,
        /// Whether the volume was deleted, and the node has yet to set this copy aside. Until it has, nothing there
        /// mounts the volume.
        pub must_set_aside: bool [level 8],
    }
}

impl StaleCopy {
    /// A copy that is kept.
    pub(crate) fn new(node: NodeId, generation: u64) -> Self {
        Self { node, generation, expires_at: None, discard: false, must_set_aside: false }
    }
}

declare! {
    /// The volume copies that a node has reported.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct VolumeReport [level 7] [wire store::VolumeReport] {
        /// The node.
        pub node: NodeId,
        /// The node's volume copies, by name.
        pub copies: Vec<VolumeCopy>,
    }
}

declare! {
    /// A number on a node's disk that rises while the node has volumes. It falls if the disk is reverted.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct DiskCounter [level 8] [wire store::DiskCounter] {
        /// The node.
        pub node: NodeId,
        /// A random number that identifies the run of the daemon that has reported the value.
        pub instance: u64,
        /// The number; 0 if the node has none.
        pub value: u64,
    }
}

declare! {
    /// One copy of a volume on a node.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct VolumeCopy [level 7] [wire VolumeCopy] {
        /// The volume's name.
        pub name: String,
        /// Where the node keeps the copy.
        pub location: CopyLocation,
        /// The copy's generation; 0 if it has never had one.
        pub generation: u64,
        /// For a volume copy without a generation: whether it has no files and no container uses it.
        pub empty: bool,
        /// Whether the volume has driver options that put its files on a device, in a host directory or on a server.
        pub has_options: bool,
        /// The generation of the move for which the copy was sealed (closed to containers); 0 if it is not sealed.
        pub sealed_for: u64,
        /// The transfer progress, if a volume move is writing this copy.
        pub stage: MoveStage,
        /// The duration of the transfer round in which a volume move caught up with its source.
        pub last_round: Duration [wire last_round_ns],
        /// Why the transfer of this copy failed during a volume move.
        pub error: String,
        /// When `volume import` made the active copy; 0 if it did not.
        pub imported_at_ms: u64,
    }
}

declare! {
    /// Where a node keeps a copy.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
    pub enum CopyLocation [level 7] [wire CopyLocation, or default] {
        /// Under the volume's name, where containers mount it.
        #[default]
        Active,
        /// Retained, but no longer current.
        Stale,
        /// Being written by a move.
        Incoming,
        /// Removed by a user; the managers have not acknowledged the removal yet.
        Removed,
    }
}

declare! {
    /// The progress of a volume move on the target node.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
    pub enum MoveStage [level 7] [wire MoveStage, or default] {
        /// The initial copy rounds are in progress.
        #[default]
        Copying,
        /// The copy has caught up: more rounds would not shorten the final round.
        CaughtUp,
        /// The source is sealed (closed to containers), and the copy is identical to it and synced to disk.
        Complete,
        /// The transfer failed.
        Failed,
    }
}
