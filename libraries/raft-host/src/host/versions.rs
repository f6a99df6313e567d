//! Raises the group's versions once all members have them, and keeps older replicas out.
//!
//! Each hello names the highest [`Versions`] that its sender can apply. The leader appends the
//! lowest of all members' in a control entry (`control.rs`), so all replicas change their rules at
//! the same index. A replica below the versions of such an entry stops there (`state.rs`).
//!
//! Release 0.5.0 would skip that entry instead. So the others close its links once their protocol
//! has risen.

use flotilla_raft::ReplicaId;

use super::Host;
use super::control::{Control, Versions};
use super::packet::Hello;

impl<M: Send + 'static> Host<M> {
    /// Appends the versions that all members have, if this replica leads and they are new. Waits
    /// while a member is unreachable, or a change may add one.
    pub(super) fn raise_versions(&mut self) {
        let known = self.applier.versions().highest(self.leading.versions);
        let may_rise = known.highest(self.settings.versions) != known;
        if !may_rise || !self.raft.is_leader() || self.leading.change.is_some() {
            return;
        }
        let mut common = self.settings.versions;
        for member in self.raft.configuration().members() {
            let Some(versions) = self.versions_of(member) else { return };
            common = common.lowest(versions);
        }
        let raised = known.highest(common);
        if raised != known && self.append(Control::Versions(raised).to_payload()).is_ok() {
            let Versions { protocol, commands } = raised;
            let address = &self.identity.address;
            log::info!("{address}: raising the group to version {commands}, protocol {protocol}");
            self.leading.versions = raised;
        }
    }

    /// Checks that the sender of a hello can apply this group's entries. An error is a text for the
    /// operator.
    pub(super) fn check_versions(&self, hello: &Hello) -> Result<(), String> {
        let group = self.applier.versions().highest(self.leading.versions);
        let checked = hello.versions().check_for(group);
        checked.map_err(|reason| format!("{} {reason}: upgrade it", hello.identity.address))
    }

    /// Like [`Host::check_versions`], but only for a member that would not stop by itself.
    pub(super) fn check_link(&self, hello: &Hello) -> Result<(), String> {
        let is_fellow = self.identity.replica_id_of(&hello.identity).is_some();
        let has_risen = self.applier.versions().protocol > 0;
        if is_fellow && has_risen && hello.protocol == 0 {
            return self.check_versions(hello);
        }
        Ok(())
    }

    /// The highest versions that a member can apply; `None` without a link.
    pub(super) fn versions_of(&self, member: ReplicaId) -> Option<Versions> {
        if member == self.raft.id() {
            return Some(self.settings.versions);
        }
        self.peers.hello_of(member).map(Hello::versions)
    }
}
