//! Tests that no owner can exhaust a limit and that all capacity is released.

use tokio::task::yield_now;

use super::*;

/// Owners are numbers, and each hundred is a family.
impl Owner for u32 {
    fn family(self) -> Self {
        self / 100 * 100
    }
}

fn take_all(limiter: &FairLimiter<u32>, owner: u32) -> Vec<FairPermit<u32>> {
    std::iter::from_fn(|| limiter.try_acquire(owner, 1)).collect()
}

#[test]
fn greedy_family_leaves_capacity_for_the_next() {
    let limiter = FairLimiter::new(64, 64);
    let greedy: Vec<_> = (100..200).flat_map(|owner| take_all(&limiter, owner)).collect();
    assert_eq!(greedy.len(), 48);
    assert_eq!(take_all(&limiter, 200).len(), 10);
    assert!(limiter.try_acquire(100, 0).is_some(), "acquiring zero always succeeds");
    drop(greedy);
    assert_eq!((limiter.used(), take_all(&limiter, 300).len()), (0, 42));
}

#[test]
fn owner_never_gets_more_than_its_own_limit() {
    let limiter = FairLimiter::new(64, 5);
    assert_eq!(take_all(&limiter, 1).len(), 5);
}

#[test]
fn permit_grows_and_shrinks_within_the_share() {
    let limiter = FairLimiter::new(100, 100);
    let mut permit = limiter.try_acquire(1, 0).expect("acquiring zero always succeeds");
    assert!(permit.try_grow(30) && permit.try_grow(35) && !permit.try_grow(10));
    permit.shrink(25);
    assert!(permit.try_grow(10));
    assert_eq!(limiter.used(), 50);
    drop(permit);
    assert_eq!(limiter.used(), 0);
}

#[tokio::test]
async fn large_waiter_is_served_when_enough_is_free() {
    let limiter = FairLimiter::new(100, 60);
    let mut held = limiter.try_acquire(1, 50).expect("the first");
    let mut waiting = Box::pin(limiter.acquire_many(1, 30));
    held.shrink(10);
    assert!(futures_poll_once(waiting.as_mut()).await, "the owner would have 70");
    held.shrink(10);
    let mut granted = waiting.await;
    assert_eq!(limiter.used(), 60);
    let part = granted.split(20).expect("the owner holds 30");
    assert!(granted.split(11).is_none(), "10 are left");
    drop(granted);
    assert_eq!(limiter.used(), 50);
    drop((held, part));
    assert_eq!(limiter.used(), 0);
}

#[tokio::test]
async fn families_take_turns_and_so_do_their_owners() {
    let limiter = FairLimiter::new(1, 1);
    let held = take_all(&limiter, 900);
    let (sender, mut granted) = tokio::sync::mpsc::channel(16);
    let mut waiting = tokio::task::JoinSet::new();
    for owner in [101, 101, 102, 103, 201, 201] {
        let (limiter, sender) = (limiter.clone(), sender.clone());
        waiting.spawn(async move {
            let permit = limiter.acquire(owner).await;
            sender.send((owner, permit)).await.expect("the test receives");
        });
        yield_now().await;
    }
    assert!(limiter.is_awaited(101) && limiter.is_awaited(150) && !limiter.is_awaited(900));
    drop(held);
    let mut order = Vec::new();
    for _ in 0..6 {
        order.push(granted.recv().await.expect("all are served").0);
    }
    assert_eq!(order, [101, 201, 102, 201, 103, 101]);
    assert_eq!(limiter.used(), 0);
}

#[tokio::test]
async fn cancelled_waiter_does_not_delay_smaller_requests() {
    let limiter = FairLimiter::new(100, 10);
    let _held = limiter.try_acquire(1, 5).expect("the first");
    let (mut large, mut queued) = (Box::pin(limiter.acquire_many(1, 8)), Box::pin(limiter.acquire(1)));
    assert!(futures_poll_once(large.as_mut()).await && futures_poll_once(queued.as_mut()).await);
    assert!(!limiter.is_awaited(100));
    drop(large);
    assert!(!futures_poll_once(queued.as_mut()).await, "the waiter behind it is served");
    assert!(!futures_poll_once(std::pin::pin!(limiter.acquire(1))).await, "a new request does not wait");
}

#[tokio::test]
async fn cancelled_waiter_does_not_leak_a_permit() {
    let limiter = FairLimiter::new(2, 1);
    let held = limiter.try_acquire(1, 1).expect("the first");
    let mut leaving = Box::pin(limiter.acquire(1));
    assert!(futures_poll_once(leaving.as_mut()).await);
    drop(leaving);
    assert!(!limiter.is_awaited(1));
    drop(held);
    assert!(limiter.try_acquire(1, 1).is_some());
    assert!(limiter.0.lock().turns.is_empty());
}

/// True if the future is not ready.
async fn futures_poll_once<F: Future>(future: std::pin::Pin<&mut F>) -> bool {
    tokio::select! {
        biased;
        _ = future => false,
        () = yield_now() => true,
    }
}
