//! Redrive operations on a partition of the `dead-letters` stream.

use fanfare_model::{AccountId, Offset, RedriveId, SubscriptionId};
use fanfare_raft::Role;

use super::{Partition, unreachable_reply};
use crate::{
    CommandError, Redrive, RedriveProgress, StartRedrive, Withdrawals,
    state::{
        Reply,
        command::{Command, RedriveCommand},
        redrive_ledger::Redrives,
    },
};

impl Partition {
    /// Starts a redrive of the matching dead letters that are currently in the log. Idempotent.
    ///
    /// # Errors
    /// If there is no leader, the subscription already has a running redrive, or there are too many redrives.
    pub async fn start_redrive(&self, start: StartRedrive) -> Result<Redrive, CommandError> {
        let id = start.id;
        self.change_redrive(id, RedriveCommand::Start(start)).await
    }

    /// Runs the command on the leader, forwarding it if necessary, and returns the updated redrive.
    async fn change_redrive(&self, id: RedriveId, command: RedriveCommand) -> Result<Redrive, CommandError> {
        let command = Command::Redrive(command);
        let role = *self.role().borrow();
        if let Role::Follower { leader } = role {
            let open = self.open_backing().map_err(|_| self.stopped())?;
            open.commands.propose_at(leader, &command).await?;
            return self.redrive(id).ok_or(CommandError::Unknown);
        }
        match self.command(None, &command).await? {
            Reply::Redrive(result) => result.map_err(CommandError::Rejected),
            other => unreachable_reply(&other),
        }
    }

    /// Records the progress of a running redrive. See [`RedriveProgress`].
    ///
    /// # Errors
    /// If `term` has ended, the redrive is no longer running, or the counts are inconsistent.
    pub async fn advance_redrive(&self, term: u64, progress: RedriveProgress) -> Result<(), CommandError> {
        match self.command(Some(term), &Command::Redrive(RedriveCommand::Advance { term, progress })).await? {
            Reply::RedriveAdvanced(result) => result.map_err(CommandError::Rejected),
            other => unreachable_reply(&other),
        }
    }

    /// Cancels a redrive. Does nothing if it has already ended.
    ///
    /// # Errors
    /// If there is no leader, or the account has no such redrive.
    pub async fn cancel_redrive(&self, id: RedriveId, account: AccountId) -> Result<Redrive, CommandError> {
        self.change_redrive(id, RedriveCommand::Cancel { id, account }).await
    }

    #[must_use]
    pub fn redrive(&self, id: RedriveId) -> Option<Redrive> {
        self.with_redrives(|redrives| redrives.get(id).cloned()).flatten()
    }

    /// Returns the running redrives of all accounts.
    #[must_use]
    pub fn running_redrives(&self) -> Vec<Redrive> {
        self.with_redrives(|redrives| redrives.running().cloned().collect()).unwrap_or_default()
    }

    /// Returns the account's running and recently ended redrives, sorted by id.
    #[must_use]
    pub fn list_redrives(&self, account: AccountId) -> Vec<Redrive> {
        let of_account = |redrive: &&Redrive| redrive.start.account == account;
        self.with_redrives(|redrives| redrives.iter().filter(of_account).cloned().collect())
            .unwrap_or_default()
    }

    /// Returns true if the dead letter at `offset` has been redriven or purged.
    #[must_use]
    pub fn is_withdrawn(&self, offset: Offset) -> bool {
        self.with_redrives(|redrives| redrives.is_withdrawn(offset)).unwrap_or_default()
    }

    /// Returns how many of the subscription's dead letters have been redriven and purged.
    #[must_use]
    pub fn withdrawals(&self, subscription: SubscriptionId) -> Withdrawals {
        self.with_redrives(|redrives| redrives.withdrawals(subscription)).unwrap_or_default()
    }

    fn with_redrives<R>(&self, look: impl FnOnce(&Redrives) -> R) -> Option<R> {
        let open = self.open_backing().ok()?;
        Some(open.group.read(|machine| look(machine.state().redrives())))
    }
}
