//! What an application may rely on with both I/O drivers.

use std::time::{Duration, Instant};

use gridkv::{Error, GridKv, Io};

use crate::support::cpus;

fn has_io_uring() -> bool {
    GridKv::builder().cores("1").unwrap().io(Io::IoUring).start().is_ok()
}

fn drivers() -> Vec<Io> {
    [Io::Poll].into_iter().chain(has_io_uring().then_some(Io::IoUring)).collect()
}

#[test]
fn tasks_of_the_application_sleep_and_spawn_with_every_driver() {
    for io in drivers() {
        let db = GridKv::builder().cores(&cpus().min(2).to_string()).unwrap().io(io).start().unwrap();
        assert_eq!(db.io(), io);
        let seen = db.blocking().on_core(0, |core| async move {
            let (began, time, theirs) = (Instant::now(), Duration::from_millis(20), core.clone());
            let writer = core.spawn(async move {
                theirs.sleep(time).await;
                for key in 0..100 {
                    theirs.set(key.to_string(), "v").await.unwrap();
                }
                began.elapsed() >= time
            });
            drop(core.spawn(std::future::pending::<()>()));
            let failed = core.spawn(async { std::panic::resume_unwind(Box::new("on purpose")) });
            (writer.await, failed.await, core.get("99").await)
        });
        assert_eq!(seen, Ok((Ok(true), Err::<(), _>(Error::Panicked), Ok(Some("v".into())))), "{io}");
        futures_lite::future::block_on(db.close()).unwrap();
    }
}

#[test]
fn the_thread_of_a_core_is_pinned_with_every_driver() {
    let allowed = || {
        let mask = rustix::thread::sched_getaffinity(None).unwrap();
        (0..rustix::thread::CpuSet::MAX_CPU).filter(|cpu| mask.is_set(*cpu)).collect::<Vec<_>>()
    };
    let last = *allowed().last().unwrap();
    for io in drivers() {
        for (cores, expected) in [(format!("@{last}"), vec![last]), ("1".to_owned(), allowed())] {
            let db = GridKv::builder().cores(&cores).unwrap().io(io).start().unwrap();
            assert_eq!(db.blocking().on_core(0, move |_| async move { allowed() }), Ok(expected), "{io} {cores}");
        }
    }
}
