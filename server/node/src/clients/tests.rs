//! Tests of pushes, output limits and idle timeouts.

use std::net::SocketAddr;
use std::task::Wake;

use nuthatch_config::OutputLimit;

use super::*;
use crate::clients::pubsub::{Kind, Pubsub};

#[derive(Default)]
struct Wakes(AtomicUsize);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

fn client_with(clients: &Clients) -> (Arc<Client>, Arc<Wakes>) {
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    let (client, wakes) = (clients.register(address, address, 1, Timestamp(1)), Arc::new(Wakes::default()));
    client.set_waker(&Waker::from(Arc::clone(&wakes)));
    (client, wakes)
}

#[test]
fn pushes_wake_the_task_once_and_are_taken_in_order() {
    let (client, wakes) = client_with(&Clients::default());
    let mut replies = b"+OK ".to_vec();
    client.push(b"one ");
    client.push(b"two ");
    assert_eq!((client.is_pushed(), wakes.0.load(Ordering::Relaxed)), (true, 1));
    client.take_pushes(&mut replies);
    assert_eq!((client.is_pushed(), client.held().output), (false, 0));
    client.push(b"three");
    assert_eq!(wakes.0.load(Ordering::Relaxed), 2);
    client.take_pushes(&mut replies);
    assert_eq!(replies, b"+OK one two three");
}

#[test]
fn a_client_that_holds_too_much_is_ended_and_its_queue_dropped() {
    let clients = Clients::default();
    clients.limits.set([OutputLimit { hard: 5, soft: 0, soft_seconds: 0 }; 3]);
    let (client, _) = client_with(&clients);
    client.set_pending_output(3);
    client.push(b"12");
    assert!(!client.is_killed());
    client.push(b"3");
    assert_eq!(
        (client.is_killed(), client.exceeded.get() == Some(&Limit::OutputBuffer), client.held().output),
        (true, true, 3)
    );
    client.push(b"4");
    assert_eq!(client.held().output, 3);
}

#[test]
fn nobody_is_pushed_to_after_the_end() {
    let (client, _) = client_with(&Clients::default());
    client.push(b"x");
    client.close();
    client.push(b"y");
    assert_eq!((client.held().output, client.exceeded.get() == Some(&Limit::OutputBuffer)), (0, false));
}

#[test]
fn who_listens_may_be_silent() {
    let clients = Clients::default();
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    let [monitor, replica, waiting, done, reader] =
        [1, 2, 3, 4, 5].map(|fd| clients.register(address, address, fd, Timestamp(1000)));
    let subscribed = [Kind::Channel, Kind::Pattern, Kind::ShardChannel].map(|kind| {
        let client = clients.register(address, address, 6, Timestamp(1000));
        Pubsub::default().subscribe(&client, kind, b"a");
        client
    });
    monitor.set_monitor(true);
    replica.set_follower();
    waiting.begin_wait(0);
    done.begin_wait(9);
    done.end_wait(Timestamp(1000));
    reader.set_active(Timestamp(9000));
    clients.kill_idle(Timestamp(12_000), 10);
    assert!(subscribed.iter().chain([&monitor, &replica, &waiting, &reader]).all(|c| !c.is_killed()));
    assert!(done.is_killed());
}

#[test]
fn silent_clients_are_ended_and_others_spared() {
    let clients = Clients::default();
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    let [silent, active] = [1, 2].map(|fd| clients.register(address, address, fd, Timestamp(1000)));
    active.report(Progress { now: Timestamp(9000), db: 0, last_command: NO_COMMAND });
    clients.kill_idle(Timestamp(12_000), 10);
    assert_eq!((silent.is_killed(), active.is_killed()), (true, false));
    clients.remove(silent.id);
    assert_eq!(clients.all().iter().map(|client| client.id).collect::<Vec<_>>(), [active.id]);
}
