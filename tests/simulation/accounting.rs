//! The counts and dead letters of an account's subscriptions, against all that was published and delivered.

use fanfare_control::{
    DeadLetterFilterSettings, DeadLetterSettings, ListRequest, RedriveKind, RedriveRequest, RedriveState,
    SubscriptionStats, Withdrawals,
};
use fanfare_delivery::DeadLetter;
use fanfare_node::Node;

use crate::{
    event::EventName,
    faults::DISK_FULL,
    invariants::completeness::{self, Letters},
    oracle::Oracle,
    setup::{Account, Route, RoutedSubscription},
    world::World,
};

/// Chance in percent that dead letters are purged and not redriven.
const PURGE_CHANCE: u64 = 25;

/// The books of one account.
pub(crate) struct Accounting<'a> {
    world: &'a World,
    node: &'a Node,
    account: &'a Account,
}

impl<'a> Accounting<'a> {
    pub(crate) fn new(world: &'a World, node: &'a Node, account: &'a Account) -> Self {
        Self { world, node, account }
    }

    /// While events are delivered: every letter that is counted is listed, and rightly.
    pub(crate) async fn check_letters(&self) -> anyhow::Result<()> {
        for subscription in &self.account.subscriptions {
            // Read first: letters are written before they count.
            let stats = self.stats(subscription)?;
            let is_redriving = self.is_redriving(subscription).await?;
            let letters = self.letters(subscription).await?;
            // Read last: a letter that leaves the list counts from then on.
            let withdrawals = self.withdrawals(subscription)?;
            let mut oracle = self.world.oracle.lock();
            let given_up = self.judge_letters(&mut oracle, subscription.route, &letters);
            if !is_redriving {
                oracle.judge(|oracle| {
                    completeness::check_untaken(&oracle.ledger, subscription.route, &given_up)
                });
            }
            if known(&given_up, withdrawals) < stats.dead_lettered {
                oracle.violate(miscount(subscription.route, given_up.len(), withdrawals, &stats));
            }
        }
        Ok(())
    }

    /// When all is settled: every count is exact.
    pub(crate) async fn check(&self) -> anyhow::Result<()> {
        for subscription in &self.account.subscriptions {
            anyhow::ensure!(!self.is_redriving(subscription).await?, "a redrive does not end");
            let stats = self.stats(subscription)?;
            let letters = self.letters(subscription).await?;
            let withdrawals = self.withdrawals(subscription)?;
            let route = subscription.route;
            let mut oracle = self.world.oracle.lock();
            letters.iter().for_each(|letter| self.world.count_letter(letter.reason));
            let given_up = self.judge_letters(&mut oracle, route, &letters);
            let due: Vec<EventName> = oracle.stored().filter(|name| route.matches(*name)).collect();
            self.world.trace.add(format_args!("{} has {stats:?}", route.path));
            let uncertain = oracle.uncertain().filter(|name| route.matches(*name)).count();
            if !(due.len() as u64..=(due.len() + uncertain) as u64).contains(&stats.matched) {
                oracle.violate(format!(
                    "{} matched {} of {} events, and {uncertain} that may be stored",
                    route.path,
                    stats.matched,
                    due.len()
                ));
            }
            let settled = stats.delivered + stats.dead_lettered + stats.expired + stats.cancelled;
            // Retention does not wait for room for dead letters: what a full disk takes from them expires.
            let may_expire = self.world.faults.lock().has(DISK_FULL);
            let expired = if may_expire { 0 } else { stats.expired };
            if stats.matched != settled + stats.pending || expired + stats.cancelled > 0 {
                oracle.violate(format!("{}: the counts do not add up: {stats:?}", route.path));
            }
            oracle.judge(|oracle| completeness::check_untaken(&oracle.ledger, route, &given_up));
            if stats.dead_lettered != known(&given_up, withdrawals) {
                oracle.violate(miscount(route, given_up.len(), withdrawals, &stats));
            }
            if may_expire && stats.expired > 0 {
                continue;
            }
            oracle.all_settled(route, &due, &given_up);
        }
        Ok(())
    }

    /// Redrives or purges the letters of each subscription: one of them, or all.
    pub(crate) async fn redrive(&self) -> anyhow::Result<()> {
        let dice = &self.world.dice;
        for subscription in &self.account.subscriptions {
            let mut letters = self.letters(subscription).await?;
            if letters.is_empty() {
                continue;
            }
            if dice.chance(50) {
                let chosen = usize::try_from(dice.below(letters.len() as u64)).expect("an index of a list");
                letters = vec![letters.swap_remove(chosen)];
            }
            let (kind, what) = if dice.chance(PURGE_CHANCE) {
                (RedriveKind::Purge, "dead letters were purged")
            } else {
                (RedriveKind::Deliver, "dead letters were redriven")
            };
            // Before the start, of which nobody may hear.
            self.withdraw(subscription.route, &letters, kind);
            let ids = letters.into_iter().map(|letter| letter.id).collect();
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

    fn withdraw(&self, route: Route, letters: &[DeadLetter], kind: RedriveKind) {
        let mut oracle = self.world.oracle.lock();
        for letter in letters {
            if let Some(name) = oracle.dead_letter(route, letter, self.world.retention) {
                oracle.ledger.withdraw(route, name, kind);
            }
        }
    }

    /// True while a redrive or purge of the account runs.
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

    /// The events of `letters`, each of which has one, and the reasons.
    fn judge_letters(&self, oracle: &mut Oracle, route: Route, letters: &[DeadLetter]) -> Letters<'static> {
        let mut given_up = Letters::new();
        for letter in letters {
            let Some(name) = oracle.dead_letter(route, letter, self.world.retention) else { continue };
            if given_up.insert(name, letter.reason).is_some() {
                oracle.violate(format!("{} lists two dead letters of {name}", route.path));
            }
        }
        given_up
    }

    fn stats(&self, subscription: &RoutedSubscription) -> anyhow::Result<SubscriptionStats> {
        Ok(self.node.control.subscription_stats(self.account.tenant, &subscription.id)?)
    }

    async fn letters(&self, subscription: &RoutedSubscription) -> anyhow::Result<Vec<DeadLetter>> {
        let (mut letters, mut after) = (Vec::new(), None);
        let wanted =
            DeadLetterSettings { subscription_id: Some(subscription.id.clone()), ..Default::default() };
        loop {
            let request = ListRequest { after, limit: 100 };
            let page =
                self.node.control.list_dead_letters(self.account.tenant, wanted.clone(), request).await?;
            letters.extend(page.items);
            after = page.next;
            if after.is_none() {
                return Ok(letters);
            }
        }
    }
}

/// Dead letters that are listed, or left the list.
fn known(listed: &Letters<'_>, left: Withdrawals) -> u64 {
    listed.len() as u64 + left.redriven + left.purged
}

fn miscount(route: Route, listed: usize, left: Withdrawals, stats: &SubscriptionStats) -> String {
    format!("{}: {listed} dead letters are listed, and left: {left:?}; {stats:?}", route.path)
}
