//! Checks an account's subscription counters and dead letters against what was published and delivered.

use fanfare_control::{
    DeadLetterFilterSettings, DeadLetterSettings, ListRequest, RedriveKind, RedriveRequest, RedriveState,
    SubscriptionStats, Withdrawals,
};
use fanfare_delivery::DeadLetter;
use fanfare_node::Node;

use crate::{
    event::EventName,
    faults::DISK_FULL,
    invariants::completeness::{self, DeadLetters},
    oracle::Oracle,
    setup::{Account, Route, RoutedSubscription},
    world::World,
};

/// The probability, in percent, that dead letters are purged instead of redriven.
const PURGE_CHANCE: u64 = 25;

/// The accounting checks for one account.
pub(crate) struct Accounting<'a> {
    world: &'a World,
    node: &'a Node,
    account: &'a Account,
}

impl<'a> Accounting<'a> {
    pub(crate) fn new(world: &'a World, node: &'a Node, account: &'a Account) -> Self {
        Self { world, node, account }
    }

    /// Checks, while deliveries are in progress, that every counted dead letter is listed and justified.
    pub(crate) async fn check_dead_letters(&self) -> anyhow::Result<()> {
        for subscription in &self.account.subscriptions {
            // Read the counters first, because a dead letter is written before it is counted.
            let stats = self.stats(subscription)?;
            let is_redriving = self.is_redriving(subscription).await?;
            let dead_letters = self.dead_letters(subscription).await?;
            // Read the withdrawals last, because a dead letter counts as withdrawn as soon as it leaves the list.
            let withdrawals = self.withdrawals(subscription)?;
            let mut oracle = self.world.oracle.lock();
            let listed = self.verify_dead_letters(&mut oracle, subscription.route, &dead_letters);
            if !is_redriving {
                oracle.verify(|oracle| {
                    completeness::check_undelivered(&oracle.ledger, subscription.route, &listed)
                });
            }
            if known(&listed, withdrawals) < stats.dead_lettered {
                oracle.violate(miscount(subscription.route, listed.len(), withdrawals, &stats));
            }
        }
        Ok(())
    }

    /// Checks that every counter is exact. All events must be settled.
    pub(crate) async fn check(&self) -> anyhow::Result<()> {
        for subscription in &self.account.subscriptions {
            anyhow::ensure!(!self.is_redriving(subscription).await?, "a redrive did not finish");
            let stats = self.stats(subscription)?;
            let dead_letters = self.dead_letters(subscription).await?;
            let withdrawals = self.withdrawals(subscription)?;
            let route = subscription.route;
            let mut oracle = self.world.oracle.lock();
            dead_letters.iter().for_each(|dead_letter| self.world.count_dead_letter(dead_letter.reason));
            let listed = self.verify_dead_letters(&mut oracle, route, &dead_letters);
            let due: Vec<EventName> = oracle.stored().filter(|name| route.matches(*name)).collect();
            self.world.trace.add(format_args!("{} has {stats:?}", route.path));
            let settled = stats.delivered + stats.dead_lettered + stats.expired + stats.cancelled;
            if stats.matched != settled + stats.pending {
                oracle.violate(format!("{}: the counts do not add up: {stats:?}", route.path));
            }
            if oracle.has_seek(route) {
                oracle.all_replayed(&listed);
                continue;
            }
            let uncertain = oracle.uncertain().filter(|name| route.matches(*name)).count();
            if !(due.len() as u64..=(due.len() + uncertain) as u64).contains(&stats.matched) {
                oracle.violate(format!(
                    "{} matched {} events, expected {} plus up to {uncertain} with an unknown outcome",
                    route.path,
                    stats.matched,
                    due.len()
                ));
            }
            // Retention does not wait for disk space, so an event expires if a full disk prevents dead-lettering it.
            let may_expire = self.world.faults.lock().has(DISK_FULL);
            let expired = if may_expire { 0 } else { stats.expired };
            if expired + stats.cancelled > 0 {
                oracle.violate(format!("{}: events expired or were cancelled: {stats:?}", route.path));
            }
            oracle.verify(|oracle| completeness::check_undelivered(&oracle.ledger, route, &listed));
            if stats.dead_lettered != known(&listed, withdrawals) {
                oracle.violate(miscount(route, listed.len(), withdrawals, &stats));
            }
            if may_expire && stats.expired > 0 {
                continue;
            }
            oracle.all_settled(route, &due, &listed);
        }
        Ok(())
    }

    /// Redrives or purges either one or all of each subscription's dead letters.
    pub(crate) async fn redrive(&self) -> anyhow::Result<()> {
        let rng = &self.world.rng;
        for subscription in &self.account.subscriptions {
            let mut dead_letters = self.dead_letters(subscription).await?;
            if dead_letters.is_empty() {
                continue;
            }
            if rng.chance(50) {
                let chosen =
                    usize::try_from(rng.below(dead_letters.len() as u64)).expect("an index of a list");
                dead_letters = vec![dead_letters.swap_remove(chosen)];
            }
            let (kind, what) = if rng.chance(PURGE_CHANCE) {
                (RedriveKind::Purge, "dead letters were purged")
            } else {
                (RedriveKind::Deliver, "dead letters were redriven")
            };
            // Record this first, because the redrive may start even if the request fails.
            self.withdraw(subscription.route, &dead_letters, kind);
            let ids = dead_letters.into_iter().map(|dead_letter| dead_letter.id).collect();
            let request = RedriveRequest {
                subscription_id: subscription.id.clone(),
                kind,
                filter: DeadLetterFilterSettings { ids, ..Default::default() },
                request_id: String::new(),
            };
            let started = self.node.control.start_redrive(self.account.tenant, request).await;
            self.world.trace.add(format_args!("{}: {what}: {started:?}", subscription.route.path));
            if started.is_ok() {
                self.world.count(what);
            }
        }
        Ok(())
    }

    fn withdraw(&self, route: Route, dead_letters: &[DeadLetter], kind: RedriveKind) {
        let mut oracle = self.world.oracle.lock();
        for dead_letter in dead_letters {
            if let Some(name) = oracle.dead_letter(route, dead_letter, self.world.retention) {
                oracle.ledger.withdraw(route, name, kind);
            }
        }
    }

    /// Returns `true` while the account has a redrive or purge in progress.
    pub(crate) async fn redrives_run(&self) -> anyhow::Result<bool> {
        for subscription in &self.account.subscriptions {
            if self.is_redriving(subscription).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn is_redriving(&self, subscription: &RoutedSubscription) -> anyhow::Result<bool> {
        let request = ListRequest { after: None, limit: 1_000 };
        let listed =
            self.node.control.list_redrives(self.account.tenant, Some(&subscription.id), request).await?;
        Ok(listed.items.iter().any(|redrive| redrive.state == RedriveState::Running))
    }

    fn withdrawals(&self, subscription: &RoutedSubscription) -> anyhow::Result<Withdrawals> {
        Ok(self.node.control.withdrawals(self.account.tenant, &subscription.id)?)
    }

    /// Checks `dead_letters`, including that no event appears twice, and returns the reason for each event.
    fn verify_dead_letters(
        &self,
        oracle: &mut Oracle,
        route: Route,
        dead_letters: &[DeadLetter],
    ) -> DeadLetters<'static> {
        let mut listed = DeadLetters::new();
        for dead_letter in dead_letters {
            let Some(name) = oracle.dead_letter(route, dead_letter, self.world.retention) else { continue };
            if listed.insert(name, dead_letter.reason).is_some() {
                oracle.violate(format!("{} lists two dead letters of {name}", route.path));
            }
        }
        listed
    }

    fn stats(&self, subscription: &RoutedSubscription) -> anyhow::Result<SubscriptionStats> {
        Ok(self.node.control.subscription_stats(self.account.tenant, &subscription.id)?)
    }

    async fn dead_letters(&self, subscription: &RoutedSubscription) -> anyhow::Result<Vec<DeadLetter>> {
        let (mut dead_letters, mut after) = (Vec::new(), None);
        let wanted =
            DeadLetterSettings { subscription_id: Some(subscription.id.clone()), ..Default::default() };
        loop {
            let request = ListRequest { after, limit: 100 };
            let page =
                self.node.control.list_dead_letters(self.account.tenant, wanted.clone(), request).await?;
            dead_letters.extend(page.items);
            after = page.next;
            if after.is_none() {
                return Ok(dead_letters);
            }
        }
    }
}

/// Returns the number of dead letters that are listed, redriven or purged.
fn known(listed: &DeadLetters<'_>, left: Withdrawals) -> u64 {
    listed.len() as u64 + left.redriven + left.purged
}

fn miscount(route: Route, listed: usize, left: Withdrawals, stats: &SubscriptionStats) -> String {
    format!("{}: {listed} listed dead letters and {left:?} do not match {stats:?}", route.path)
}
