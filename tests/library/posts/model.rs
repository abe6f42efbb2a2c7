//! Checks the board under every schedule and every result of a load that the memory model allows (loom), up to a bound
//! of preemptions. The board is the product's; around it stands a store with one key.

use std::sync::Arc;
use std::sync::atomic::Ordering::{self, Relaxed, SeqCst};

use gridkv_engine::hash::KeyHash;
use gridkv_engine::posts::{
    BoardLook, BoardShape, BoardWord, EntryBuffer, PostBoard, PostBug, PostKeeper, PostOutcome, PostTarget, PostTrial,
    PostedEntry,
};
use loom::thread;

#[derive(Default)]
struct CheckedWord(loom::sync::atomic::AtomicU64);

impl BoardWord for CheckedWord {
    fn load(&self, order: Ordering) -> u64 {
        self.0.load(order)
    }

    fn store(&self, value: u64, order: Ordering) {
        self.0.store(value, order);
    }

    fn swap(&self, value: u64) -> u64 {
        self.0.swap(value, SeqCst)
    }

    fn replace(&self, old: u64, new: u64) -> bool {
        self.0.compare_exchange(old, new, SeqCst, Relaxed).is_ok()
    }

    fn fence(order: Ordering) {
        loom::sync::atomic::fence(order);
    }
}

type Board = Arc<PostBoard<CheckedWord>>;

const HASH: KeyHash = KeyHash(0);

/// With the empty key, its record fills a lane. So each record replaces the bytes of the last one.
fn entry(value: &[u8; 32]) -> PostedEntry<'_> {
    PostedEntry { hash: HASH, key: b"", value: Some(value), expires_at: 0, note: 0 }
}

struct ModelStore(Board, u8);

impl PostTarget for ModelStore {
    fn apply(&mut self, entry: &PostedEntry<'_>) {
        self.0.remove_copy(HASH);
        self.1 = entry.value.unwrap()[0];
    }

    fn may_have_copies(&self) -> bool {
        true
    }
}

/// Loom tries another order only around the last access of a word. With this one, it does so at each pause.
fn pause() {
    loom::lazy_static!(static ref PAUSES: CheckedWord = CheckedWord::default(););
    PAUSES.0.store(0, Relaxed);
}

/// An open board, whose key has the value 0 and a copy.
fn begin(lanes: usize, bug: Option<PostBug>) -> (Board, PostKeeper, ModelStore) {
    let board = Board::new(PostBoard::new(BoardShape { stripes: 1, lanes, lane_bytes: 64 }));
    board.begin_trial(PostTrial { bug, pause });
    (0..lanes).for_each(|lane| assert_eq!(board.claim_lane(|_| true), Some(lane)));
    let mut keeper = PostKeeper::default();
    keeper.share(&board, &entry(&[0; 32]));
    keeper.open(&board, lanes);
    (board.clone(), keeper, ModelStore(board, 0))
}

/// Returns whether it has added one.
fn add(board: &Board, lane: usize) -> bool {
    let (Some(opening), buffer) = (board.opening(), &mut EntryBuffer::default()) else { return false };
    let BoardLook::Known(moment, Some(value), _) = board.look(HASH, b"", buffer) else { return false };
    matches!(board.post(lane, &entry(&[value[0] + 1; 32]), (opening, moment)), PostOutcome::Posted { .. })
}

fn spawn<T: 'static>(board: &Board, work: impl FnOnce(&Board) -> T + 'static) -> thread::JoinHandle<T> {
    let board = board.clone();
    thread::spawn(move || work(&board))
}

fn check(preemptions: usize, story: impl Fn() + Send + Sync + 'static) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(preemptions);
    model.check(story);
}

/// Threads add to the key while the owner shuts, adds to it in the store, and opens again.
fn add_beside_the_owner(threads: usize, bug: Option<PostBug>) {
    check(if threads == 1 { 4 } else { 2 }, move || {
        let (board, mut keeper, mut store) = begin(threads, bug);
        let adders = Vec::from_iter((0..threads).map(|lane| spawn(&board, move |board| add(board, lane))));
        keeper.shut(&board, &mut store);
        board.remove_copy(HASH);
        store.1 += 1;
        keeper.open(&board, threads);
        let added: u8 = adders.into_iter().map(|adder| u8::from(adder.join().unwrap())).sum();
        keeper.shut(&board, &mut store);
        assert_eq!(store.1, 1 + added, "an addition is lost");
    });
}

/// A thread reads while its record and its copy are replaced.
fn read_beside_writes(bug: Option<PostBug>) {
    check(2, move || {
        let (board, mut keeper, mut store) = begin(1, bug);
        assert!(add(&board, 0));
        let opening = board.opening().unwrap();
        let post = move |board: &Board| board.post(0, &entry(&[2; 32]), (opening, board.moment(HASH).unwrap()));
        // The writer is a thread of its own, so no fence of the owner orders its stores.
        let owner = spawn(&board, move |board| (keeper.drain(board, &mut store), spawn(board, post)).1);
        if let BoardLook::Known(_, value, _) = board.look(HASH, b"", &mut EntryBuffer::default()) {
            assert!([Some(&[1; 32][..]), Some(&[2; 32])].contains(&value), "a value is torn");
        }
        assert!(matches!(owner.join().unwrap().join().unwrap(), PostOutcome::Posted { .. }));
    });
}

/// A thread reads while the owner replaces the copy.
fn read_beside_a_new_copy(bug: Option<PostBug>) {
    check(3, move || {
        let (board, mut keeper, _) = begin(1, bug);
        let reader = spawn(&board, |board| {
            if let BoardLook::Known(_, value, _) = board.look(HASH, b"", &mut EntryBuffer::default()) {
                assert!([Some(&[0; 32][..]), Some(&[1; 32])].contains(&value), "a value is torn");
            }
        });
        keeper.share(&board, &entry(&[1; 32]));
        reader.join().unwrap();
    });
}

#[test]
fn no_addition_is_lost_while_the_core_shuts_and_opens() {
    add_beside_the_owner(1, None);
    add_beside_the_owner(2, None);
}

#[test]
fn no_value_is_torn() {
    read_beside_writes(None);
    read_beside_a_new_copy(None);
}

#[test]
#[should_panic(expected = "an addition is lost")]
fn the_model_needs_the_gate() {
    add_beside_the_owner(1, Some(PostBug::WriterIgnoresGate));
}

#[test]
#[should_panic(expected = "a value is torn")]
fn the_model_needs_the_fence_of_the_writer() {
    read_beside_writes(Some(PostBug::WriterLacksFence));
}

#[test]
#[should_panic(expected = "a value is torn")]
fn the_model_needs_the_fence_of_the_owner() {
    read_beside_a_new_copy(Some(PostBug::OwnerLacksFence));
}
