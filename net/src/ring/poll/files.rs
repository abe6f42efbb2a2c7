//! Reads from files where there is no io_uring: a few threads wait for the disk, so that the core does not.
//!
//! Threads start when reads wait for one, and end with the ring. Each read owns its memory, so the ring never waits
//! for them. The ring's owner limits how many reads are under way, and with that the queues here.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::thread;

use gridkv_engine::disk::FileRead;
use gridkv_engine::system::unpin_thread;

/// Most threads of one ring, and so most of its reads that the disk sees at once.
const MOST_READERS: usize = 8;

/// A read and its tag.
type WaitingRead = (FileRead, u64);
/// A read that has ended, its tag, and whether it succeeded.
type FinishedRead = (FileRead, u64, io::Result<()>);

/// The threads that read files for one ring.
pub(super) struct FileReaders {
    waiting: (flume::Sender<WaitingRead>, flume::Receiver<WaitingRead>),
    done: (flume::Sender<FinishedRead>, flume::Receiver<FinishedRead>),
    /// Tells the ring that `done` has more.
    waker: Arc<mio::Waker>,
    finished: VecDeque<FinishedRead>,
    threads: usize,
    /// Reads that were passed to the threads, and not collected yet.
    under_way: usize,
}

impl FileReaders {
    pub(super) fn new(waker: mio::Waker) -> FileReaders {
        FileReaders {
            waiting: flume::unbounded(),
            done: flume::unbounded(),
            waker: Arc::new(waker),
            finished: VecDeque::new(),
            threads: 0,
            under_way: 0,
        }
    }

    /// Begins a read. It fails if there is no thread, and the system refuses one.
    pub(super) fn start(&mut self, read: FileRead, tag: u64) {
        if self.under_way >= self.threads && self.threads < MOST_READERS {
            match self.spawn() {
                Ok(()) => self.threads += 1,
                Err(error) if self.threads == 0 => return self.finished.push_back((read, tag, Err(error))),
                Err(_) => {}
            }
        }
        self.under_way += 1;
        self.waiting.0.send((read, tag)).expect("this holds a receiver");
    }

    fn spawn(&self) -> io::Result<()> {
        let (waiting, done, waker) = (self.waiting.1.clone(), self.done.0.clone(), self.waker.clone());
        let run = move || {
            unpin_thread();
            for (mut read, tag) in waiting {
                let result = read.wait().map(drop);
                if done.send((read, tag, result)).is_err() {
                    return;
                }
                // It fails only for a descriptor that is closed, and this thread holds it open.
                let _ = waker.wake();
            }
        };
        thread::Builder::new().name("gridkv-read".to_owned()).spawn(run).map(drop)
    }

    /// Takes over what the threads have finished.
    pub(super) fn collect(&mut self) {
        let done = self.done.1.drain();
        self.under_way -= done.len();
        self.finished.extend(done);
    }

    /// Number of reads to be taken.
    #[inline]
    pub(super) fn finished(&self) -> usize {
        self.finished.len()
    }

    #[inline]
    pub(super) fn take(&mut self) -> Option<FinishedRead> {
        self.finished.pop_front()
    }
}
