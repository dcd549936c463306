//! Client connections: they carry bytes in both directions, in pieces and with delays, until one side or both have
//! closed.
//!
//! As with TCP, a connection neither loses, repeats nor reorders bytes while it lasts. But what was sent last may
//! arrive after the client has given the connection up and uses a newer one. Duplicates of requests may arrive much
//! later still, perhaps after their session has ended, as if something in between had held them back.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::World;
use super::node::{Event, OwnedFrame};
use dkc_client::core::{Client, Event as ClientEvent, LinkId};
use dkc_engine::gateway::ConnectionId;
use dkc_types::limits::REQUEST_BYTES_MAX;
use dkc_types::prng::Prng;
use dkc_wire::frame::Decoder;

/// Requests that are kept to be delivered again, at most.
const DELAYED_DUPLICATES_MAX: usize = 32;
const BALANCER: &str = "balancer:1";

/// A connection, or an attempt to connect.
struct SimSocket {
    application: usize,
    /// The life of the application in which it was opened.
    life: u64,
    link: LinkId,
    /// The store that it leads to. `None` if the address is wrong.
    store: Option<usize>,
    /// Set once the server has accepted it.
    connection: Option<ConnectionId>,
    to_server: VecDeque<u8>,
    to_client: VecDeque<u8>,
    /// Decodes what has reached the server.
    decoder: Decoder,
    is_client_open: bool,
    is_server_open: bool,
    /// A firewall drops its packets, and tells nobody.
    is_dropped: bool,
}

/// All client connections.
#[derive(Default)]
pub(super) struct Network {
    sockets: Vec<SimSocket>,
    delayed_duplicates: VecDeque<(usize, OwnedFrame)>,
    /// If set, clients reach only a load balancer, which sends new connections to this store.
    pub(super) balanced_to: Option<usize>,
}

impl Network {
    /// The addresses that a new client is given.
    pub(super) fn seeds(&self, stores: usize) -> Vec<String> {
        match self.balanced_to {
            Some(_) => vec![BALANCER.to_owned()],
            None => (1..=stores).map(|port| format!("store:{port}")).collect(),
        }
    }

    /// The present connections carry nothing any more.
    pub(super) fn drop_silently(&mut self) {
        self.sockets.iter_mut().for_each(|socket| socket.is_dropped = true);
    }

    /// A client connects to the address `store:N`.
    pub(super) fn dial(&mut self, application: usize, life: u64, link: LinkId, address: &Arc<str>, stores: usize) {
        // The number in it is a port, so the first one is 1.
        let port = address.strip_prefix("store:").and_then(|port| port.parse::<usize>().ok());
        let store = port.and_then(|port| port.checked_sub(1)).filter(|&store| store < stores);
        self.sockets.push(SimSocket {
            application,
            life,
            link,
            store: self.balanced_to.or(store),
            connection: None,
            to_server: VecDeque::new(),
            to_client: VecDeque::new(),
            decoder: Decoder::new(REQUEST_BYTES_MAX),
            is_client_open: true,
            is_server_open: true,
            is_dropped: self.balanced_to.is_some() && &**address != BALANCER,
        });
    }

    /// A client closes its side.
    pub(super) fn close(&mut self, application: usize, life: u64, link: LinkId) {
        for socket in &mut self.sockets {
            if (socket.application, socket.life, socket.link) == (application, life, link) {
                socket.is_client_open = false;
            }
        }
    }

    /// A client ends. What it has not sent yet goes to its connections.
    pub(super) fn flush_unsent(&mut self, application: usize, life: u64, client: &Client) {
        let is_its =
            |socket: &&mut SimSocket| (socket.application, socket.life) == (application, life) && socket.is_client_open;
        for socket in self.sockets.iter_mut().filter(is_its).filter(|socket| socket.connection.is_some()) {
            socket.to_server.extend(client.unsent(socket.link));
        }
    }

    /// An application has crashed: its side of every connection is closed.
    pub(super) fn application_crashed(&mut self, application: usize) {
        for socket in self.sockets.iter_mut().filter(|socket| socket.application == application) {
            socket.is_client_open = false;
        }
    }

    /// A server has crashed. What it had sent may still arrive, unless the power has failed.
    pub(super) fn server_crashed(&mut self, sites: Range<usize>, power: bool, prng: &mut Prng) {
        let led_there = |socket: &&mut SimSocket| {
            socket.connection.is_some() && socket.store.is_some_and(|store| sites.contains(&store))
        };
        for socket in self.sockets.iter_mut().filter(led_there) {
            socket.is_server_open = false;
            socket.to_server.clear();
            if power || prng.chance(1, 2) {
                socket.to_client.clear();
            }
        }
    }

    /// The server sends bytes on a connection. False if it is not one of these.
    pub(super) fn reply(&mut self, connection: ConnectionId, bytes: &[u8], close: bool) -> bool {
        let Some(socket) = self.sockets.iter_mut().find(|socket| socket.connection == Some(connection)) else {
            return false;
        };
        if socket.is_server_open {
            socket.to_client.extend(bytes);
            socket.is_server_open = !close;
        }
        true
    }
}

impl World {
    /// Something happens on a random connection.
    pub(super) fn socket_event(&mut self) -> Result<(), String> {
        if self.network.sockets.is_empty() {
            return Ok(());
        }
        let position = self.prng.below(self.network.sockets.len() as u64) as usize;
        let socket = &self.network.sockets[position];
        if !socket.is_client_open {
            return self.client_closed(position);
        }
        if socket.connection.is_none() {
            return self.accept_or_refuse(position);
        }
        match self.prng.below(if self.is_healed { 6 } else { 7 }) {
            0 | 1 => self.client_sends(position),
            2 | 3 => {
                self.deliver_to_server(position);
                Ok(())
            }
            4 | 5 => self.deliver_to_client(position),
            _ if self.prng.chance(1, 12) => {
                self.report.links_broken += 1;
                self.network.sockets[position].is_client_open = false;
                self.disconnect(position, "the connection broke")
            }
            _ => Ok(()),
        }
    }

    /// Breaks each connection that has a reply on its way. The clients cannot know what became of their requests.
    pub(super) fn lose_replies(&mut self) -> Result<(), String> {
        for position in 0..self.network.sockets.len() {
            let socket = &mut self.network.sockets[position];
            if socket.is_client_open && !socket.to_client.is_empty() {
                socket.is_client_open = false;
                self.report.links_broken += 1;
                self.disconnect(position, "the connection broke")?;
            }
        }
        Ok(())
    }

    /// Lets the connections of a healed world deliver what they have.
    pub(super) fn deliver_to_sockets(&mut self) -> Result<(), String> {
        // Backwards, because closed connections are removed.
        for position in (0..self.network.sockets.len()).rev() {
            match &self.network.sockets[position] {
                SimSocket { is_client_open: false, .. } => self.client_closed(position)?,
                SimSocket { is_dropped: true, .. } => {
                    self.client_sends(position)?;
                    self.network.sockets[position].to_server.clear();
                }
                SimSocket { connection: None, .. } => self.accept_or_refuse(position)?,
                _ => {
                    self.client_sends(position)?;
                    while !self.network.sockets[position].to_server.is_empty() {
                        self.deliver_to_server(position);
                    }
                    self.deliver_to_client(position)?;
                }
            }
        }
        Ok(())
    }

    /// The client is gone. What it had sent may still reach the server, or is lost.
    fn client_closed(&mut self, position: usize) -> Result<(), String> {
        if !self.network.sockets[position].to_server.is_empty() && self.prng.chance(9, 10) {
            self.deliver_to_server(position);
            return Ok(());
        }
        let socket = self.network.sockets.swap_remove(position);
        if let (Some(connection), Some(store)) = (socket.connection, socket.store)
            && socket.is_server_open
            && let Some(core) = self.core(store)
        {
            core.inbox.push_back(Event::Gone(connection));
        }
        Ok(())
    }

    fn accept_or_refuse(&mut self, position: usize) -> Result<(), String> {
        let store = self.network.sockets[position].store;
        let accepted = store.is_some_and(|store| self.core(store).is_some());
        if !accepted || (!self.is_healed && self.prng.chance(1, 16)) {
            self.network.sockets[position].is_client_open = false;
            return self.disconnect(position, "nobody answers");
        }
        self.next_connection += 1;
        self.report.links_made += 1;
        let socket = &mut self.network.sockets[position];
        socket.connection = Some(ConnectionId(self.next_connection));
        let (application, life, event) = (socket.application, socket.life, ClientEvent::Connected(socket.link));
        self.application_event(application, life, event)
    }

    fn client_sends(&mut self, position: usize) -> Result<(), String> {
        let SimSocket { application, life, link, .. } = self.network.sockets[position];
        let Some(client) = self.applications[application].client(life) else { return Ok(()) };
        let unsent = client.unsent(link);
        if unsent.is_empty() {
            return Ok(());
        }
        let count =
            if self.prng.chance(3, 4) { unsent.len() } else { 1 + self.prng.below(unsent.len() as u64) as usize };
        self.network.sockets[position].to_server.extend(&unsent[..count]);
        self.application_event(application, life, ClientEvent::Sent(link, count))
    }

    fn deliver_to_server(&mut self, position: usize) {
        let socket = &mut self.network.sockets[position];
        let count = piece(&mut self.prng, socket.to_server.len());
        let (Some(connection), Some(store)) = (socket.connection, socket.store) else {
            socket.to_server.clear();
            return;
        };
        let process = self.nodes[store / self.stores].process.as_mut();
        let Some(process) = process.filter(|_| socket.is_server_open) else {
            socket.to_server.clear();
            return;
        };
        fill(&mut socket.decoder.space(count.max(1))[..count], &mut socket.to_server);
        socket.decoder.filled(count);
        while let Some(frame) = socket.decoder.next_frame().expect("clients send whole frames") {
            let frame = OwnedFrame::new(frame);
            if frame.number().is_some() && self.prng.chance(1, 3) {
                if self.network.delayed_duplicates.len() == DELAYED_DUPLICATES_MAX {
                    self.network.delayed_duplicates.pop_front();
                }
                self.network.delayed_duplicates.push_back((store, frame.clone()));
            }
            process.stores[store % self.stores].inbox.push_back(Event::Frame(connection, frame));
        }
    }

    fn deliver_to_client(&mut self, position: usize) -> Result<(), String> {
        let socket = &mut self.network.sockets[position];
        let SimSocket { application, life, link, .. } = *socket;
        let count = piece(&mut self.prng, socket.to_client.len());
        if count == 0 {
            if socket.is_server_open {
                return Ok(());
            }
            socket.is_client_open = false;
            return self.disconnect(position, "the server closed the connection");
        }
        let Some(client) = self.applications[application].client_mut(life) else { return Ok(()) };
        let space = client.space(link);
        let count = count.min(space.len());
        fill(&mut space[..count], &mut self.network.sockets[position].to_client);
        self.application_event(application, life, ClientEvent::Received(link, count))
    }

    fn disconnect(&mut self, position: usize, what: &str) -> Result<(), String> {
        let SimSocket { application, life, link, .. } = self.network.sockets[position];
        self.application_event(application, life, ClientEvent::Disconnected(link, what.to_owned()))
    }

    /// Delivers a duplicate of an old request. Nobody waits for its answer.
    pub(super) fn deliver_delayed_duplicate(&mut self) {
        if self.network.delayed_duplicates.is_empty() {
            return;
        }
        let position = self.prng.below(self.network.delayed_duplicates.len() as u64) as usize;
        if !self.network.delayed_duplicates[position].1.number().is_some_and(|number| self.model.is_decided(number)) {
            return;
        }
        // It may be delivered again later.
        let (store, frame) = self.network.delayed_duplicates[position].clone();
        let Some(process) = self.nodes[store / self.stores].process.as_mut() else { return };
        self.next_connection += 1;
        let connection = ConnectionId(self.next_connection);
        let frame = match self.prng.chance(1, 4) {
            true => {
                process.reusing_connections.insert(connection);
                self.report.numbers_reused += 1;
                frame.with_other_deltas(&mut self.encoder).expect("only increments with sequence numbers are kept")
            }
            false => frame,
        };
        let inbox = &mut process.stores[store % self.stores].inbox;
        inbox.push_back(Event::Frame(connection, OwnedFrame::of_bytes(&super::raw_clients::hello(&mut self.encoder))));
        inbox.push_back(Event::Frame(connection, frame));
        self.report.delayed_duplicates += 1;
        self.note("a delayed duplicate of a request arrives");
    }
}

/// How many of the bytes that wait are delivered now.
fn piece(prng: &mut Prng, bytes: usize) -> usize {
    match bytes {
        0 => 0,
        _ if prng.chance(3, 4) => bytes,
        _ => 1 + prng.below(bytes as u64) as usize,
    }
}

fn fill(space: &mut [u8], from: &mut VecDeque<u8>) {
    let count = space.len();
    space.copy_from_slice(&from.make_contiguous()[..count]);
    from.drain(..count);
}
