//! The binary's allocator: mimalloc for small blocks, and the C library for the rest.
//!
//! JSON values consist of many small blocks, which mimalloc handles in less than half of glibc's time. It keeps pages
//! for every size and thread, though, so leaving it the large blocks too would cost an idle agent more memory.

// An allocator cannot be written in safe code.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use mimalloc::MiMalloc;

/// The largest block that mimalloc serves. The nodes of a JSON object's B-tree fit.
const MAX_SMALL_BYTES: usize = 1024;
/// The one larger size that it serves: hyper takes a new read buffer for each request.
const READ_BUFFER_BYTES: usize = 8 << 10;
/// A thread that has worked for this long without a pause may have filled many pages. Giving them up takes far less.
const MIN_BURST: Duration = Duration::from_millis(5);

thread_local! {
    static BUSY_SINCE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// The number of allocations and reallocations, counted in debug builds only. `tests/lib/costs.py` reads it by name.
#[unsafe(no_mangle)]
static SKEIN_ALLOCATIONS: AtomicUsize = AtomicUsize::new(0);

/// Chooses an allocator by the size of the block.
#[derive(Debug)]
pub struct Allocator;

fn is_small(size: usize) -> bool {
    size <= MAX_SMALL_BYTES || size == READ_BUFFER_BYTES
}

fn count() {
    if cfg!(debug_assertions) {
        SKEIN_ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
    }
}

// SAFETY: callers free a block with the layout that it was allocated with, so it returns to the allocator that it came
// from. All other requirements are passed on unchanged.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count();
        unsafe { if is_small(layout.size()) { MiMalloc.alloc(layout) } else { System.alloc(layout) } }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count();
        unsafe { if is_small(layout.size()) { MiMalloc.alloc_zeroed(layout) } else { System.alloc_zeroed(layout) } }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { if is_small(layout.size()) { MiMalloc.dealloc(block, layout) } else { System.dealloc(block, layout) } }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if !is_small(layout.size()) && !is_small(size) {
            count();
            return unsafe { System.realloc(block, layout, size) };
        }
        // mimalloc's own `realloc` would keep a block that shrinks by less than half, and waste the rest.
        // SAFETY: the caller guarantees that `size` is valid for the alignment, and the two blocks are distinct.
        unsafe {
            let moved = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
            if !moved.is_null() {
                moved.copy_from_nonoverlapping(block, size.min(layout.size()));
                self.dealloc(block, layout);
            }
            moved
        }
    }
}

/// Lets a thread that frees a block take back its abandoned page only if it has no other page for that size.
///
/// Otherwise the gaps in those pages would soon be closed to the other threads again.
pub fn share_pages() {
    // SAFETY: mimalloc reads and writes its options atomically.
    unsafe { mimalloc::sys::mi_option_set_default(mimalloc::sys::mi_option_page_max_reclaim, 0) };
}

/// Notes that this thread starts to work.
pub fn on_unpark() {
    BUSY_SINCE.set(Some(Instant::now()));
}

/// Leaves this thread's pages to whichever thread needs them next, if it ends a burst of work.
///
/// A large JSON value fills hundreds of pages, and the few blocks that outlive it keep theirs resident. Only its owner
/// allocates from a page, so each thread of a pool would otherwise gather nearly empty pages of its own.
pub fn on_park() {
    if BUSY_SINCE.take().is_some_and(|since| since.elapsed() >= MIN_BURST) {
        // SAFETY: this thread owns its default heap, which stays usable, and live blocks stay where they are.
        unsafe { mimalloc::sys::mi_theap_quiescent_abandon(mimalloc::sys::mi_theap_get_default()) };
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::mpsc;

    use super::*;

    /// Returns the share of the gaps between this thread's blocks that another thread fills, in percent. `pause` comes
    /// after the gaps were made, and before a few more blocks are freed.
    fn reused_percent(size: usize, count: usize, pause: fn()) -> usize {
        share_pages();
        let layout = Layout::from_size_align(size, 8).unwrap();
        // SAFETY: the layout is not empty.
        let allocate = move |count| (0..count).map(move |_| unsafe { Allocator.alloc(layout) });
        // SAFETY: each block is freed once, with its layout.
        let free = |block: &*mut u8| unsafe { Allocator.dealloc(*block, layout) };
        let blocks: Vec<_> = allocate(count).collect();
        let freed = || blocks.chunks(20).flat_map(|chunk| &chunk[2..]);
        let gaps: BTreeSet<_> = freed().map(|block| block.addr()).collect();
        freed().for_each(free);
        pause();
        blocks.chunks(20).map(|chunk| &chunk[1]).for_each(free);
        let reuse = move || 100 * allocate(2 * count).filter(|block| gaps.contains(&block.addr())).count() / gaps.len();
        std::thread::spawn(reuse).join().unwrap()
    }

    fn end_burst() {
        BUSY_SINCE.set(Instant::now().checked_sub(MIN_BURST));
        on_park();
    }

    #[test]
    fn other_threads_fill_the_gaps_that_a_burst_leaves() {
        assert!(reused_percent(320, 400, on_park) < 10);
        assert!(reused_percent(256, 500, end_burst) > 40);
        assert!(reused_percent(640, 5_000, end_burst) > 90);
    }

    #[test]
    fn blocks_stay_intact_while_their_pages_change_threads() {
        share_pages();
        let layout = |byte: u8| Layout::from_size_align(usize::from(byte) + 1, 1).unwrap();
        let (mut senders, receivers): (Vec<_>, Vec<_>) = (0..4).map(|_| mpsc::channel::<(usize, u8)>()).unzip();
        senders.rotate_left(1);
        let work = |to: mpsc::Sender<_>, from: mpsc::Receiver<(usize, u8)>| {
            // SAFETY: a block belongs to the thread that has its address, and its byte determines its layout.
            (0..200).for_each(|_| unsafe {
                for byte in 0..=u8::MAX {
                    let block = Allocator.alloc(layout(byte));
                    block.write_bytes(byte, layout(byte).size());
                    to.send((block.expose_provenance(), byte)).unwrap();
                }
                end_burst();
                for (address, byte) in from.iter().take(250) {
                    let block = std::ptr::with_exposed_provenance_mut::<u8>(address);
                    assert_eq!(std::slice::from_raw_parts(block, layout(byte).size()), vec![byte; layout(byte).size()]);
                    Allocator.dealloc(block, layout(byte));
                }
            });
            drop(to);
            from.iter().count()
        };
        std::thread::scope(|scope| {
            for (to, from) in senders.into_iter().zip(receivers) {
                scope.spawn(move || work(to, from));
            }
        });
    }

    #[test]
    fn a_block_keeps_its_bytes_and_alignment_when_it_changes_allocator() {
        for align in [1, 16, 4096] {
            let mut layout = Layout::from_size_align(8, align).unwrap();
            // SAFETY: `layout` always describes `block`.
            unsafe {
                let mut block = Allocator.alloc(layout);
                for (size, byte) in [1024, 1025, 8192, 1 << 20, 8192, 1025, 1024, 3].into_iter().zip(1..) {
                    block.write_bytes(byte, layout.size());
                    block = Allocator.realloc(block, layout, size);
                    assert!(block.addr().is_multiple_of(align));
                    assert!(std::slice::from_raw_parts(block, size.min(layout.size())).iter().all(|b| *b == byte));
                    layout = Layout::from_size_align(size, align).unwrap();
                }
                Allocator.dealloc(block, layout);
            }
        }
    }
}
