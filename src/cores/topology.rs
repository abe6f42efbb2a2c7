//! What all cores and foreign threads know about the cores of a running node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use arc_swap::ArcSwap;
use gridkv_engine::hash::Keyspace;
use gridkv_net::request::KeyPlacement;
use gridkv_net::sequence::SequenceBell;

use crate::clients::http::shared::WebShared;
use crate::clock::NodeClock;
use crate::cluster::busy::BusyBoard;
use crate::cluster::control::ControlInput;
use crate::cores::inbox::{CoreInbox, CoreMessage};
use crate::cores::permits::TaskPermits;
use crate::cores::transactions::LogClosing;
use crate::data::atomic::repeats::RecentOrders;
use crate::data::atomic::sources::KnownScripts;
use crate::data::copy_readers::CopyReaders;
use crate::data::flush::Flushes;
use crate::data::hot_copies::HotCopyBoard;
use crate::data::lifecycle::Lifecycle;
use crate::data::read_cache::ReadCache;
use crate::executor;
use crate::messages::post::PostOffice;
use crate::metrics::tools::ToolReports;

/// With as many answers, they fill half of the queue of control messages for a link.
const INQUIRIES: usize = 16;

/// The cores of a running node, shared by all of them.
pub(crate) struct Topology {
    pub(crate) owners: KeyPlacement,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) clock: NodeClock,
    pub(crate) inboxes: Box<[CoreInbox]>,
    /// Whether FLUSHALL may run.
    pub(crate) flushes: Arc<Flushes>,
    /// Lets one order about following run at a time, whichever cores they come to.
    pub(crate) following_orders: TaskPermits,
    pub(crate) log_closing: LogClosing,
    /// Lets one change of the layout of keys run at a time.
    pub(crate) layout_changes: TaskPermits,
    /// Whether a core has samples for learning which keys are used together.
    pub(crate) has_samples: AtomicBool,
    /// Lets one change of the libraries of functions run at a time.
    pub(crate) function_changes: TaskPermits,
    /// Changes of these libraries that other nodes have told, and that are not on disk yet.
    pub(crate) unsaved_functions: AtomicU64,
    /// Whether the node follows the users, settings and functions of its cluster: the catalog.
    pub(crate) shares_catalog: AtomicBool,
    /// Let one task at a time change the catalog, follow it, and write its files.
    pub(crate) catalog_changes: TaskPermits,
    pub(crate) catalog_updates: TaskPermits,
    pub(crate) catalog_files: TaskPermits,
    /// Limits the inquiries at other members that are under way.
    pub(crate) inquiries: TaskPermits,
    /// Lets one task at a time look for the node that Sentinel clients should use.
    pub(crate) sentinel_looks: TaskPermits,
    pub(crate) function_orders: RecentOrders,
    pub(crate) scripts: Arc<KnownScripts>,
    /// `None` if the application's threads keep nothing.
    pub(crate) read_cache: Option<Arc<ReadCache>>,
    pub(crate) copy_readers: CopyReaders,
    pub(crate) hot_copies: HotCopyBoard,
    /// For each core.
    pub(crate) bells: Box<[Arc<SequenceBell>]>,
    pub(crate) web: Box<WebShared>,
    pub(crate) post_office: Arc<PostOffice>,
    pub(crate) busy: Arc<BusyBoard>,
    pub(crate) tool_reports: ToolReportBoard,
}

/// The reports of tools that a node has.
pub(crate) struct ToolReportBoard {
    pub(crate) known: ArcSwap<ToolReports>,
    /// Whether they have what the disk has, and what other members had when this node came.
    pub(crate) has_read_file: AtomicBool,
    pub(crate) has_asked_others: AtomicBool,
    /// Whether a task waits to exchange them with other members.
    pub(crate) is_exchange_due: AtomicBool,
    /// Let one such task run at a time, and one that reads or writes their file.
    pub(crate) exchanges: TaskPermits,
    pub(crate) file: TaskPermits,
}

impl Topology {
    pub(crate) fn new(keyspace: Keyspace, inboxes: Box<[CoreInbox]>, clustered: bool) -> Topology {
        let signals = inboxes.iter().map(|inbox| inbox.signal.clone()).collect();
        let post_office = PostOffice::new(crate::clock::random_seed(), inboxes.iter().map(|it| it.signal.clone()));
        Topology {
            owners: KeyPlacement::new(keyspace, inboxes.len()),
            lifecycle: Lifecycle::new(signals, !clustered),
            web: Box::new(WebShared::new(inboxes.len())),
            post_office: Arc::new(post_office),
            busy: Arc::new(BusyBoard::new(inboxes.len())),
            hot_copies: HotCopyBoard::new(inboxes.len()),
            bells: Box::default(),
            clock: NodeClock::default(),
            inboxes,
            flushes: Arc::new(Flushes::new(clustered)),
            following_orders: TaskPermits::new(1),
            function_changes: TaskPermits::new(1),
            unsaved_functions: AtomicU64::new(0),
            log_closing: LogClosing::default(),
            shares_catalog: AtomicBool::new(false),
            catalog_changes: TaskPermits::new(1),
            catalog_updates: TaskPermits::new(1),
            catalog_files: TaskPermits::new(1),
            inquiries: TaskPermits::new(INQUIRIES),
            sentinel_looks: TaskPermits::new(1),
            function_orders: RecentOrders::default(),
            layout_changes: TaskPermits::new(1),
            has_samples: AtomicBool::new(false),
            scripts: Arc::default(),
            read_cache: None,
            copy_readers: CopyReaders::default(),
            tool_reports: ToolReportBoard {
                known: ArcSwap::default(),
                has_read_file: AtomicBool::new(false),
                has_asked_others: AtomicBool::new(false),
                is_exchange_due: AtomicBool::new(false),
                exchanges: TaskPermits::new(1),
                file: TaskPermits::new(1),
            },
        }
    }

    /// Number of cores.
    pub(crate) fn cores(&self) -> usize {
        self.inboxes.len()
    }

    /// Sends a message to a core, from a task or a turn of another. It is never lost, and the caller does not wait.
    pub(crate) fn post(self: &Arc<Self>, to: usize, message: CoreMessage) {
        if let Err(flume::TrySendError::Full(message)) = self.inboxes[to].try_send(message) {
            // Rare: a separate task waits for room.
            let topology = self.clone();
            executor::spawn(async move {
                topology.inboxes[to].send(message).await;
            });
        }
    }

    /// Sends input to the control plane, from a task or a turn of a core.
    pub(crate) fn tell_control(self: &Arc<Self>, input: ControlInput) {
        self.post(0, CoreMessage::Control(Box::new(input)));
    }

    /// Stops the node as soon as the others no longer need its copies.
    pub(crate) async fn stop(&self) {
        if !self.inboxes[0].send(CoreMessage::Control(Box::new(ControlInput::Stop))).await {
            self.lifecycle.stop();
        }
    }
}
