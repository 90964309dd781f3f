//! A member whose history differs from the cluster's is rewound or copied again.

pub(super) mod abandoned;
pub(super) mod ancestry;
pub(super) mod delayed;
pub(super) mod discard;
pub(super) mod diverged;
pub(super) mod last_copy;
