//! Maps member ids to names for logs and metrics, because operators know only the names.

use crate::edge::core::ReplicaCore;
use crate::item::NodeId;

impl ReplicaCore {
    /// Returns the member's name, or its id if it is not in the membership.
    pub(crate) fn name_of(&self, id: NodeId) -> String {
        let membership = self.membership();
        membership
            .get_node(&id)
            .map_or_else(|| format!("id {id}"), |node| node.name.clone())
    }
}
