//! The faults of provisioners, hosts and lenders.

use super::SimulatedSite;

impl SimulatedSite {
    /// Takes away the hosts whose time has come.
    pub(super) fn end_hosts(&mut self) {
        let due = self.hosts.extract_if(.., |_, host| {
            host.ends_ms.is_some_and(|ms| ms <= self.now_ms)
        });
        self.ended.extend(due.map(|(name, _)| name));
    }

    pub(super) fn inject_faults(&mut self) {
        if !self.fault(7) {
            return;
        }
        self.counts.faults += 1;
        let until_ms = self.now_ms + self.rng.below(30_000);
        let id = self
            .rng
            .one_of(&self.provisioners.keys().copied().collect::<Vec<_>>());
        let at = self.rng.below(self.hosts.len() as u64) as usize;
        let what = match (self.rng.below(8), self.hosts.iter_mut().nth(at)) {
            (0, _) => {
                // Its start commands end with it.
                let group = self
                    .provisioners
                    .remove(&id)
                    .map_or("", |process| process.group);
                self.add_provisioner(group, until_ms);
                format!("a provisioner of {group} is killed")
            }
            (1, _) => {
                self.provisioners
                    .entry(id)
                    .and_modify(|process| process.frozen_until_ms = until_ms);
                "a provisioner is frozen".to_owned()
            }
            (2, Some((name, host))) => {
                host.ends_ms = Some(self.now_ms);
                format!("{name} vanishes")
            }
            (3, Some((name, host))) => {
                let ends_ms = host.ends_ms.get_or_insert(until_ms + 20_000);
                format!("{name} has a notice for {ends_ms}")
            }
            (4, Some((name, host))) => {
                host.broken_until_ms = until_ms;
                format!("{name} fails its tasks")
            }
            (5, Some((name, host))) => {
                if host.silent_until_ms < self.now_ms {
                    self.silenced.insert(name.clone(), self.now_ms..until_ms);
                }
                host.silent_until_ms = until_ms;
                self.silenced
                    .entry(name.clone())
                    .and_modify(|period| period.end = until_ms);
                format!("{name} is silent")
            }
            (6, Some((_, host))) if self.rng.one_in(2) => {
                let group = host.group;
                for host in self.hosts.values_mut().filter(|host| host.group == group) {
                    host.ends_ms = Some(self.now_ms);
                }
                format!("all hosts of {group} vanish")
            }
            _ => {
                self.lender_cut_until_ms = until_ms;
                "the provider is unreachable".to_owned()
            }
        };
        self.record(&format!("{what} until {until_ms}"));
    }
}
