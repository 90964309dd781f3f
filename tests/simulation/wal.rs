//! The model's WAL as a tree of branches. As in PostgreSQL, two servers that promote from the same timeline create two
//! branches with the same number.

use patroni::cluster::TimelineStart;
use patroni::types::{Lsn, Timeline};

/// The index of a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BranchId(pub usize);

struct Branch {
    timeline: Timeline,
    parent: Option<(BranchId, Lsn)>,
    has_identity: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub branch: BranchId,
    pub lsn: Lsn,
}

#[derive(Default)]
pub struct WalTree(Vec<Branch>);

impl WalTree {
    /// The log of a new cluster.
    pub fn root(&mut self) -> BranchId {
        self.0.push(Branch { timeline: Timeline(1), parent: None, has_identity: false });
        BranchId(self.0.len() - 1)
    }

    /// The branch that a promotion at this place begins, on a server that knows of no timeline after `newest`.
    pub fn fork(&mut self, at: Position, newest: Timeline) -> BranchId {
        let timeline = Timeline(newest.max(self.timeline(at.branch)).0 + 1);
        self.0.push(Branch { timeline, parent: Some((at.branch, at.lsn)), has_identity: true });
        BranchId(self.0.len() - 1)
    }

    pub fn timeline(&self, branch: BranchId) -> Timeline {
        self.0[branch.0].timeline
    }

    /// The first record of this branch, which no other branch has.
    pub fn start(&self, branch: BranchId) -> Option<TimelineStart> {
        let crc = u32::try_from(branch.0).unwrap();
        self.0[branch.0].has_identity.then(|| TimelineStart { timeline: self.timeline(branch), crc })
    }

    /// The first segment of this branch is recycled before an agent has read it.
    pub fn lose_identity(&mut self, branch: BranchId) {
        self.0[branch.0].has_identity = false;
    }

    /// Where a server at `at` left this branch, or `at` itself on its own branch. `None` if it was never on it.
    fn left(&self, at: Position, branch: BranchId) -> Option<Lsn> {
        let (mut here, mut end) = (at.branch, at.lsn);
        loop {
            if here == branch {
                return Some(end);
            }
            (here, end) = self.0[here.0].parent?;
        }
    }

    /// Whether a server at `at` has all of the log up to `other`.
    pub fn contains(&self, at: Position, other: Position) -> bool {
        self.left(at, other.branch).is_some_and(|end| end >= other.lsn)
    }

    /// The end of the WAL that the two positions have in common.
    pub fn common(&self, a: Position, b: Position) -> Lsn {
        let (mut here, mut end) = (a.branch, a.lsn);
        loop {
            if let Some(other) = self.left(b, here) {
                return end.min(other);
            }
            let Some(parent) = self.0[here.0].parent else { return Lsn(0) };
            (here, end) = parent;
        }
    }

    /// Whether `at` is outside the history of `branch`, and on a branch that was created before it.
    pub fn has_diverged(&self, at: Position, branch: BranchId) -> bool {
        at.branch.0 < branch.0 && !self.contains(Position { branch, lsn: Lsn(u64::MAX) }, at)
    }

    /// This branch or the ancestor of it that has the given number.
    pub fn ancestor(&self, branch: BranchId, timeline: Timeline) -> Option<BranchId> {
        let mut ancestors = std::iter::successors(Some(branch), |here| Some(self.0[here.0].parent?.0));
        ancestors.find(|here| self.timeline(*here) == timeline)
    }

    /// Whether two different branches have the same number.
    pub fn are_twins(&self, a: BranchId, b: BranchId) -> bool {
        a != b && self.timeline(a) == self.timeline(b)
    }

    /// A position for the event log.
    pub fn show(&self, at: Position) -> String {
        format!("{} on timeline {} (branch {})", at.lsn, self.timeline(at.branch), at.branch.0)
    }

    /// The position at `lsn` in the history of `at`.
    pub fn along(&self, at: Position, lsn: Lsn) -> Position {
        let mut here = Position { branch: at.branch, lsn: at.lsn.min(lsn) };
        while let Some((parent, fork)) = self.0[here.branch.0].parent
            && here.lsn <= fork
        {
            here.branch = parent;
        }
        here
    }

    /// The history file of a server on this branch.
    pub fn history(&self, branch: BranchId) -> Vec<(Timeline, Lsn)> {
        let mut lines = Vec::new();
        let mut here = branch;
        while let Some((parent, at)) = self.0[here.0].parent {
            lines.push((self.timeline(parent), at));
            here = parent;
        }
        lines.reverse();
        lines
    }
}

#[test]
fn branches_of_the_same_number_are_told_apart() {
    let mut tree = WalTree::default();
    let root = tree.root();
    let at = |branch, lsn| Position { branch, lsn: Lsn(lsn) };
    let one = tree.fork(at(root, 100), Timeline(1));
    let other = tree.fork(at(root, 150), Timeline(1));
    assert_eq!((tree.timeline(one), tree.timeline(other)), (Timeline(2), Timeline(2)));
    assert!(tree.contains(at(one, 200), at(root, 100)) && !tree.contains(at(one, 200), at(root, 101)));
    assert!(!tree.contains(at(other, 200), at(one, 160)) && tree.contains(at(one, 200), at(one, 200)));
    let third = tree.fork(at(one, 300), Timeline(2));
    let knowing = tree.fork(at(root, 160), Timeline(3));
    assert_eq!((tree.timeline(third), tree.timeline(knowing)), (Timeline(3), Timeline(4)));
    assert_eq!(tree.history(third), [(Timeline(1), Lsn(100)), (Timeline(2), Lsn(300))]);
    assert_eq!(tree.common(at(third, 350), at(other, 200)), Lsn(100));
    assert_eq!(tree.common(at(one, 400), at(third, 350)), Lsn(300));
    assert!(tree.has_diverged(at(one, 301), third) && !tree.has_diverged(at(one, 300), third));
    assert_eq!((tree.ancestor(third, Timeline(2)), tree.ancestor(knowing, Timeline(2))), (Some(one), None));
    for (lsn, place) in [(50, at(root, 50)), (100, at(root, 100)), (200, at(one, 200)), (400, at(third, 350))] {
        assert_eq!(tree.along(at(third, 350), Lsn(lsn)), place);
    }
}
