//! Admission control alone, on a paused clock.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::time::{Instant, sleep, timeout};

use super::limits::{BURST_TIME, LARGE_BYTES, REQUEST_OVERDRAFTS};
use super::*;

const BUDGET_BYTES: usize = 128 << 20;
const SECOND: Duration = Duration::from_secs(1);

/// What the holders believe they have, apart from the pools' own counts.
#[derive(Default)]
struct Ledger {
    bytes: [Cell<usize>; 2],
    overdrafts: [Cell<usize>; 2],
}

/// An entry of the [`Ledger`].
struct Held<'a>(&'a Cell<usize>, usize);

impl Ledger {
    fn enter(&self, class: WorkClass, memory: &MemoryGrant) -> Held<'_> {
        let (sum, amount, limit) = match memory.bytes() {
            usize::MAX => (&self.overdrafts[class as usize], 1, REQUEST_OVERDRAFTS),
            bytes => (
                &self.bytes[class as usize],
                bytes,
                PoolSizes::of(BUDGET_BYTES).requests,
            ),
        };
        sum.set(sum.get() + amount);
        assert!(sum.get() <= limit, "{} exceeds {limit}", sum.get());
        Held(sum, amount)
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - self.1);
    }
}

fn client_ticket() -> (Ticket, Arc<Cancellation>) {
    let client = Arc::<Cancellation>::default();
    (
        Ticket::new(WorkClass::Short, 0, Some(client.clone())),
        client,
    )
}

/// Grows its memory in steps, and then takes a worker.
async fn growing_batch(
    admission: &Admission,
    ledger: &Ledger,
    mut ticket: Ticket,
    random: &mut StdRng,
) -> Result<(), Refused> {
    let mut memory = MemoryGrant::default();
    let mut held = None;
    for _ in 0..=random.next_u32() % 3 {
        ticket.bytes += (LARGE_BYTES / 4) << (random.next_u32() % 8);
        if memory.bytes() < ticket.bytes {
            ticket.class = WorkClass::of_bytes(ticket.bytes);
            admission.requests.grow(&mut memory, &ticket).await?;
            drop(held.take());
            held = Some(ledger.enter(ticket.class, &memory));
        }
        sleep(Duration::from_millis(random.next_u64() % 40)).await;
    }
    let _worker = admission.scans.of(ticket.class).take(&ticket, 1).await?;
    sleep(Duration::from_millis(random.next_u64() % 80)).await;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn random_batches_stay_within_the_memory_and_none_deadlocks_or_starves() {
    for seed in 0..8 {
        let admission = Admission::new(BUDGET_BYTES);
        let ledger = Ledger::default();
        let patient_left = Cell::new(6);
        // The others keep all queues full until the patient clients have finished.
        let client = async |number: u64| {
            let mut random = StdRng::seed_from_u64(1000 * seed + number);
            if number < 6 {
                for _ in 0..6 {
                    let batch = growing_batch(&admission, &ledger, client_ticket().0, &mut random);
                    assert_eq!(timeout(60 * SECOND, batch).await, Ok(Ok(())), "seed {seed}");
                }
                return patient_left.set(patient_left.get() - 1);
            }
            while patient_left.get() > 0 {
                let (ticket, client) = client_ticket();
                let patience = Duration::from_millis(random.next_u64() % 3000);
                let mut batch = Box::pin(growing_batch(&admission, &ledger, ticket, &mut random));
                if timeout(patience, &mut batch).await.is_err() {
                    match number % 4 {
                        0 => continue,
                        1 => client.cancel(),
                        _ => client.close(),
                    }
                    assert!(timeout(60 * SECOND, batch).await.is_ok(), "seed {seed}");
                }
            }
        };
        join_all((0..60).map(client)).await;
        let requests = &admission.requests;
        assert_eq!(
            [
                requests.used_bytes(),
                requests.overdrafts(),
                admission.scans.used()
            ],
            [0; 3]
        );
        assert!(
            requests.status().refused > 0,
            "seed {seed} has had no overload"
        );
    }
}

#[derive(Debug, PartialEq)]
enum Fate {
    InTime,
    Late,
    RefusedOpen,
    RefusedClosed,
}

/// Clients come at an `interval`, to one worker that serves ten in a second.
async fn load(clients: u32, interval: Duration, patience: Duration) -> Vec<Fate> {
    let pool = Pool::new(1);
    let client = async |number: u32| {
        sleep(number * interval).await;
        let (ticket, client) = client_ticket();
        let mut work = Box::pin(async {
            let _worker = pool.take(&ticket, 1).await?;
            sleep(SECOND / 10).await;
            Ok(())
        });
        match timeout(patience, &mut work).await {
            Ok(Ok(())) => Fate::InTime,
            Ok(Err(Refused)) => Fate::RefusedOpen,
            Err(_) => {
                client.close();
                work.await.map_or(Fate::RefusedClosed, |()| Fate::Late)
            }
        }
    };
    join_all((0..clients).map(client)).await
}

fn count(fates: &[Fate], wanted: &Fate) -> usize {
    fates.iter().filter(|fate| *fate == wanted).count()
}

#[tokio::test(start_paused = true)]
async fn twice_the_peak_load_is_served_near_the_peak_and_leaves_no_backlog() {
    let began = Instant::now();
    let fates = load(600, SECOND / 20, SECOND).await;
    assert!(count(&fates, &Fate::InTime) >= 260, "{fates:?}");
    assert_eq!(count(&fates, &Fate::RefusedOpen), 0);
    assert!(began.elapsed() < 32 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn patient_clients_are_served_whatever_the_delay() {
    let fates = load(400, SECOND / 25, 100 * SECOND).await;
    assert_eq!(count(&fates, &Fate::InTime), 400);
}

#[tokio::test(start_paused = true)]
async fn a_burst_is_served_if_its_clients_write_and_close_but_not_if_they_time_out() {
    assert_eq!(
        count(
            &load(150, Duration::ZERO, Duration::ZERO).await,
            &Fate::Late
        ),
        150
    );
    let began = Instant::now();
    assert!(
        count(
            &load(300, Duration::ZERO, SECOND).await,
            &Fate::RefusedClosed
        ) > 200
    );
    assert!(began.elapsed() < BURST_TIME + SECOND);
}

#[tokio::test(start_paused = true)]
async fn new_work_is_refused_when_most_clients_give_up_after_a_very_long_wait() {
    let fates = load(1800, SECOND / 40, 22 * SECOND).await;
    assert_eq!(count(&fates[..800], &Fate::RefusedOpen), 0);
    assert!(count(&fates, &Fate::RefusedOpen) > 100);
}

#[tokio::test(start_paused = true)]
async fn a_stall_neither_refuses_nor_reorders_the_work_of_clients_that_give_up() {
    let pool = Pool::new(1);
    let holder = pool.try_take(1);
    let served = Cell::new(0);
    let client = async |number: u32| {
        sleep(number * SECOND / 60).await;
        let (ticket, client) = client_ticket();
        let work = async {
            let _worker = pool.take(&ticket, 1).await.unwrap();
            assert_eq!(served.replace(number + 1), number);
        };
        let give_up = async {
            sleep(SECOND).await;
            client.close();
        };
        tokio::join!(work, give_up);
    };
    let stall = async {
        sleep(12 * SECOND).await;
        drop(holder);
    };
    tokio::join!(stall, join_all((0..800).map(client)));
}
