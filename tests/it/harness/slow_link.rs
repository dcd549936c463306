//! One direction of a link between two nodes, with delay and bandwidth.
//!
//! ```text
//!  connection ─┐                                       ┌─► connection
//!  connection ─┴─► queue (20 ms) ─► bandwidth ─► delay ┴─► connection
//! ```
//!
//! Connections take turns at the queue, a packet each. While it is full they are not read, so their backlog stays with
//! the sender. Unlike on a real link, no packet is lost, there is no slow start, and TCP's own handshake takes no time.

use std::io::Write;
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The time in which a full queue drains.
const QUEUE: Duration = Duration::from_millis(20);
/// The most bytes in flight on one connection: Linux's default limit of a send buffer.
const WINDOW_BYTES: usize = 4 << 20;
pub(crate) const PACKET_BYTES_MAX: usize = 64 << 10;

/// The speed of a link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkSpeed {
    pub(crate) round_trip_millis: u64,
    /// In each direction.
    pub(crate) mbit_per_second: u64,
}

impl LinkSpeed {
    /// A link of 1 Gbit/s.
    pub(crate) fn with_round_trip(round_trip_millis: u64) -> LinkSpeed {
        LinkSpeed { round_trip_millis, mbit_per_second: 1_000 }
    }
}

/// A FIFO queue that drains at a fixed rate.
#[derive(Debug)]
pub(crate) struct Throttle {
    bytes_per_second: u64,
    empty_at: Instant,
}

impl Throttle {
    pub(crate) fn new(bytes_per_second: u64) -> Throttle {
        Throttle { bytes_per_second, empty_at: Instant::now() }
    }

    /// Queues bytes, and returns when the last one leaves.
    pub(crate) fn push(&mut self, now: Instant, bytes: usize) -> Instant {
        let takes = Duration::from_nanos(bytes as u64 * 1_000_000_000 / self.bytes_per_second);
        self.empty_at = self.empty_at.max(now) + takes;
        self.empty_at
    }
}

fn sleep_until(time: Instant) {
    std::thread::sleep(time.saturating_duration_since(Instant::now()));
}

#[derive(Debug)]
pub(crate) struct SlowLink {
    delay: Mutex<Duration>,
    queue: Mutex<Throttle>,
    /// The bytes of 2 ms. Smaller packets would cost more CPU time.
    pub(crate) packet_bytes: usize,
    pub(crate) sent_bytes: AtomicU64,
}

impl SlowLink {
    pub(crate) fn new(speed: LinkSpeed) -> SlowLink {
        let bytes_per_second = speed.mbit_per_second * 1_000_000 / 8;
        SlowLink {
            delay: Mutex::new(Duration::from_millis(speed.round_trip_millis) / 2),
            queue: Mutex::new(Throttle::new(bytes_per_second)),
            packet_bytes: (bytes_per_second as usize / 500).clamp(1_500, PACKET_BYTES_MAX),
            sent_bytes: AtomicU64::new(0),
        }
    }

    fn delay(&self) -> Duration {
        *self.delay.lock().unwrap()
    }

    pub(crate) fn set_round_trip(&self, round_trip: Duration) {
        *self.delay.lock().unwrap() = round_trip / 2;
    }
}

/// One direction of a connection over a slow link. When it is dropped, the end of the stream follows the data.
pub(crate) struct Flow {
    link: Arc<SlowLink>,
    /// Each packet with its time of arrival.
    packets: mpsc::Sender<(Instant, Vec<u8>)>,
    in_flight_bytes: Arc<AtomicUsize>,
    delivery: JoinHandle<()>,
}

impl Flow {
    pub(crate) fn new(link: Arc<SlowLink>, mut sink: TcpStream) -> Flow {
        let (packets, in_flight) = mpsc::channel::<(Instant, Vec<u8>)>();
        let in_flight_bytes = Arc::new(AtomicUsize::new(0));
        let undelivered_bytes = Arc::clone(&in_flight_bytes);
        let delivery = std::thread::spawn(move || {
            for (arrival, packet) in in_flight {
                sleep_until(arrival);
                if sink.write_all(&packet).is_err() {
                    return;
                }
                undelivered_bytes.fetch_sub(packet.len(), Ordering::SeqCst);
            }
            let _ = sink.shutdown(Shutdown::Write);
        });
        Flow { link, packets, in_flight_bytes, delivery }
    }

    /// Sends a packet, and waits until there is room for the next. Returns false if the receiver is gone.
    pub(crate) fn send(&self, packet: &[u8]) -> bool {
        let departure = self.link.queue.lock().unwrap().push(Instant::now(), packet.len());
        self.link.sent_bytes.fetch_add(packet.len() as u64, Ordering::SeqCst);
        self.in_flight_bytes.fetch_add(packet.len(), Ordering::SeqCst);
        let is_sent = self.packets.send((departure + self.link.delay(), packet.to_vec())).is_ok();
        sleep_until(departure - QUEUE);
        while self.in_flight_bytes.load(Ordering::SeqCst) > WINDOW_BYTES && !self.delivery.is_finished() {
            std::thread::sleep(QUEUE / 4);
        }
        is_sent
    }
}

impl Drop for Flow {
    fn drop(&mut self) {
        let _ = self.packets.send((Instant::now() + self.link.delay(), Vec::new()));
    }
}

#[test]
fn a_throttle_serves_in_order_and_saves_no_idle_time() {
    let mut throttle = Throttle::new(1_000);
    let began = Instant::now();
    let at = |millis| began + Duration::from_millis(millis);
    assert_eq!(throttle.push(at(0), 500), at(500));
    assert_eq!(throttle.push(at(100), 1), at(501));
    assert_eq!(throttle.push(at(9_000), 10), at(9_010));
}
