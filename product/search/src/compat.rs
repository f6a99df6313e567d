//! The documents that an index holds below feature level 6.
//!
//! Release 0.5.0 leaves out more documents than its successors. While a cluster may have such a
//! node, all replicas must leave out the same, or a failover would change the result of a search.
//!
//! | document | up to level 5 | later |
//! |---|---|---|
//! | with more work than a search may take, by the costs in this file | left out | indexed |
//! | with a JSON path that passes a limit of commands | left out | indexed, or searches fail |
//! | with a polygon around a pole, or a longitude beyond 180° | left out | indexed |
//! | with an invalid shape, or a vector with NaN | left out | indexed without that value |
//!
//! Queries keep that release's meaning too: up to level 5, `i` does not find `İ`, and `FT.HYBRID`
//! takes no count of subqueries.

use geo::{BoundingRect as _, Intersects as _, LineString, Rect};

use crate::error::Result;
use crate::work::{LOOKUP, STEP, Work};

/// The work for a vertex.
pub(crate) const VERTEX_WORK: u64 = 20 * LOOKUP;
/// The work for two edges whose boxes intersect.
const CROSSING_WORK: u64 = 10 * LOOKUP;

/// The rules that decide which documents an index holds, and which a query finds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Rules {
    /// The rules up to feature level 5.
    Level5,
    /// The rules from feature level 6 on.
    #[default]
    Current,
}

/// Counts the work that release 0.5.0 assumes for the validation of a polygon.
pub(crate) fn count_validation(rings: &[LineString], work: &mut Work) -> Result<()> {
    let vertices: usize = rings.iter().map(|ring| ring.0.len()).sum();
    work.spend((rings.len() - 1) * vertices, VERTEX_WORK)?;
    let edges = rings.iter().flat_map(LineString::lines);
    let boxes: Vec<Rect> = edges.map(|edge| edge.bounding_rect()).collect();
    work.spend(boxes.len() * boxes.len(), STEP)?;
    for edge in &boxes {
        work.spend(boxes.iter().filter(|other| edge.intersects(*other)).count(), CROSSING_WORK)?;
    }
    Ok(())
}
