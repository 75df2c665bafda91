//! This node's copy of the directory: the leader sends it whole at the start of each session, and then
//! editions with changes.

use rswarm_control::endpoints::{Directory, Part, Table};
use rswarm_control::{NetworkId, NodeId};
use rswarm_proto::convert::{self, Invalid};
use rswarm_proto::v1 as pb;

/// The directory as far as it has been received.
#[derive(Default)]
pub struct DirectoryReplica {
    directory: Directory,
    /// The generation of the directory; 0 if no edition can follow it.
    generation: u64,
}

/// The reason why an edition cannot be applied to this node's copy, which had the generation `had`.
#[derive(Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum EditionError {
    /// The edition belongs to another generation. It and all later ones are ignored until the whole directory
    /// comes again.
    Missed { had: u64 },
    /// The edition cannot be decoded, and is ignored.
    Unreadable { had: u64, error: Invalid },
}

impl DirectoryReplica {
    /// Applies an edition.
    pub fn follow(&mut self, news: &pb::TableNews) -> Result<(), EditionError> {
        let had = self.generation;
        if news.follows != 0 && news.follows != had {
            return Err(EditionError::Missed { had });
        }
        let pieces = convert::pieces(news).map_err(|error| EditionError::Unreadable { had, error })?;
        if news.follows == 0 {
            self.directory = Directory::default();
        }
        self.generation = 0;
        for piece in pieces {
            self.directory.follow(piece).map_err(|_| EditionError::Missed { had })?;
        }
        for network in &news.left {
            self.directory.leave(Part::Network(NetworkId(*network)));
        }
        self.generation = news.generation;
        Ok(())
    }

    /// Whether the copy is complete. It is not after an edition that could be applied only in part.
    pub fn is_sound(&self) -> bool {
        self.generation != 0
    }

    /// The table of node `me`.
    pub fn table(&self, me: NodeId) -> Table {
        self.directory.table(me)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::endpoints::{NodeEntry, NodesNews, Piece, SectionNews, TrafficState};
    use rswarm_control::model::NodeStatus;

    fn nodes(number: u64, whole: bool) -> Piece {
        let (id, addr) = (NodeId(number), "192.0.2.1:2377".into());
        let place = NodeEntry {
            id,
            addr,
            status: NodeStatus::Ready,
            without_http: false,
            hostname: Default::default(),
        };
        Piece::Nodes(NodesNews { whole, places: vec![(number, place)], gone: vec![] })
    }

    fn news(follows: u64, generation: u64, pieces: &[Piece]) -> pb::TableNews {
        let parts = pieces.iter().map(convert::part).collect();
        pb::TableNews { follows, generation, parts, left: vec![] }
    }

    #[test]
    fn editions_are_applied_in_order_and_a_whole_directory_at_any_time() {
        let mut follower = DirectoryReplica::default();
        assert_eq!(follower.follow(&news(3, 4, &[])), Err(EditionError::Missed { had: 0 }));
        assert_eq!(follower.follow(&news(0, 3, &[nodes(1, true)])), Ok(()));
        assert_eq!(follower.follow(&news(3, 5, &[nodes(2, false)])), Ok(()));
        assert_eq!(follower.directory.nodes.len(), 2);
        // An edition was lost; those after it cannot be applied either, until the whole directory comes.
        assert_eq!(follower.follow(&news(7, 9, &[nodes(3, false)])), Err(EditionError::Missed { had: 5 }));
        assert_eq!(follower.follow(&news(3, 5, &[nodes(3, false)])), Err(EditionError::Missed { had: 5 }));
        assert_eq!(follower.directory.nodes.len(), 2);
        assert_eq!(follower.follow(&news(0, 9, &[nodes(3, true)])), Ok(()));
        assert_eq!(follower.directory.nodes.keys().collect::<Vec<_>>(), [&3]);
        assert_eq!(follower.follow(&news(9, 10, &[])), Ok(()));
    }

    #[test]
    fn after_an_edition_about_unknown_endpoints_all_are_refused_until_the_whole_comes() {
        let mut follower = DirectoryReplica::default();
        assert_eq!(follower.follow(&news(0, 3, &[nodes(1, true)])), Ok(()));
        let turned = vec![((4096, [10, 0, 0, 2].into()), TrafficState::Serving)];
        let unknown = Piece::Section(Part::Published, SectionNews { turned, ..SectionNews::default() });
        assert!(follower.is_sound());
        assert_eq!(follower.follow(&news(3, 4, &[unknown])), Err(EditionError::Missed { had: 3 }));
        assert!(!follower.is_sound());
        assert_eq!(follower.follow(&news(3, 4, &[])), Err(EditionError::Missed { had: 0 }));
        assert_eq!(follower.follow(&news(0, 5, &[nodes(1, true)])), Ok(()));
    }

    #[test]
    fn noise_is_refused_and_changes_nothing() {
        let mut follower = DirectoryReplica::default();
        assert_eq!(follower.follow(&news(0, 3, &[nodes(1, true)])), Ok(()));
        let noise = pb::TableNews { parts: vec![vec![0xff; 9].into()], ..news(3, 4, &[]) };
        assert!(matches!(follower.follow(&noise), Err(EditionError::Unreadable { had: 3, .. })));
        assert_eq!(follower.follow(&news(3, 4, &[])), Ok(()));
    }
}
