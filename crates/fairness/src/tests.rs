//! Tests that no owner can exhaust a limit and that all capacity is released.

use tokio::task::yield_now;

use super::*;

fn take_all(limiter: &FairLimiter<u32>, owner: u32) -> Vec<FairPermit<u32>> {
    std::iter::from_fn(|| limiter.try_acquire(owner, 1)).collect()
}

#[test]
fn greedy_owners_leave_room_for_the_next() {
    let limiter = FairLimiter::new(64, 64);
    let first = take_all(&limiter, 1);
    assert_eq!(first.len(), 32);
    let second = take_all(&limiter, 2);
    assert_eq!(second.len(), 16);
    assert!(limiter.try_acquire(3, 1).is_some(), "an owner that holds nothing gets a permit");
    drop((first, second));
    assert_eq!((limiter.used(), take_all(&limiter, 4).len()), (0, 32));
    assert!(limiter.0.lock().owners.is_empty(), "owners that hold nothing are forgotten");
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
async fn owners_that_wait_take_turns() {
    let limiter = FairLimiter::new(2, 2);
    let mut held = take_all(&limiter, 1);
    held.extend(take_all(&limiter, 2));
    let (sender, mut granted) = tokio::sync::mpsc::channel(16);
    let mut waiting = tokio::task::JoinSet::new();
    for owner in [1, 1, 1, 3] {
        let (limiter, sender) = (limiter.clone(), sender.clone());
        waiting.spawn(async move {
            let permit = limiter.acquire(owner).await;
            sender.send((owner, permit)).await.expect("the test receives");
        });
        yield_now().await;
    }
    assert!(limiter.is_awaited(1) && !limiter.is_awaited(2));
    held.clear();
    let mut order = Vec::new();
    for _ in 0..4 {
        let (owner, permit) = granted.recv().await.expect("all are served");
        order.push(owner);
        drop(permit);
    }
    assert_eq!(order.iter().position(|owner| *owner == 3), Some(1), "the other owner is second: {order:?}");
    assert_eq!(limiter.used(), 0);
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
