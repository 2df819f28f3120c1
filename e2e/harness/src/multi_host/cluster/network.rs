//! The hosts' addresses, links and partitions.

use std::path::PathBuf;

use super::{MultiHostCluster, host_of};
use crate::TestResult;
use crate::nemesis::TestNetwork;

impl MultiHostCluster {
    /// Returns the network namespace and the address of a node's host.
    ///
    /// # Errors
    /// Fails if there is no such host.
    pub(in crate::multi_host) fn host_network(&self, name: &str) -> TestResult<(PathBuf, String)> {
        let host = self.network_name(name);
        Ok((
            TestNetwork::namespace_path(&host),
            self.net.ip_address(&host)?,
        ))
    }

    /// Sets the network link of the node's host up or down.
    ///
    /// # Errors
    /// Fails if there is no such host.
    pub(in crate::multi_host) fn set_link(&self, name: &str, is_up: bool) -> TestResult<()> {
        self.net.set_link(&self.network_name(name), is_up)
    }

    /// Drops all traffic from one node to another.
    ///
    /// # Errors
    /// Fails if the network cannot be reconfigured.
    pub(in crate::multi_host) fn drop_traffic(&self, from: &str, to: &str) -> TestResult<()> {
        self.net
            .drop_traffic(&self.network_name(from), &self.network_name(to))
    }

    /// Drops all traffic between this cluster's hosts and those of another.
    ///
    /// # Errors
    /// Fails if the network cannot be reconfigured.
    pub(in crate::multi_host) fn cut_off(&self, other: &Self) -> TestResult<()> {
        for own in self.settings.host_names() {
            for far in other.settings.host_names() {
                let (own, far) = (self.network_name(&own), other.network_name(&far));
                self.net.drop_traffic(&own, &far)?;
                self.net.drop_traffic(&far, &own)?;
            }
        }
        Ok(())
    }

    /// Removes all partitions.
    ///
    /// # Errors
    /// Fails if the network cannot be reconfigured.
    pub(in crate::multi_host) fn heal(&self) -> TestResult<()> {
        self.net.heal()
    }

    pub(super) fn network_name(&self, node: &str) -> String {
        format!("{}{}", self.site, host_of(node))
    }
}
