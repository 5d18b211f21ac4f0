//! The binary's allocator: mimalloc for small blocks, and the C library for the rest.
//!
//! JSON values consist of many small blocks, which mimalloc handles in less than half of glibc's time. It keeps pages
//! for every size and thread, though, so leaving it the large blocks too would cost an idle agent more memory.

// An allocator cannot be written in safe code.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering};

use mimalloc::MiMalloc;

/// The largest block that mimalloc serves. The nodes of a JSON object's B-tree fit.
const MAX_SMALL_BYTES: usize = 1024;

/// The number of allocations and reallocations, counted in debug builds only. `tests/lib/costs.py` reads it by name.
#[unsafe(no_mangle)]
static SKEIN_ALLOCATIONS: AtomicUsize = AtomicUsize::new(0);

/// Chooses an allocator by the size of the block.
#[derive(Debug)]
pub struct Allocator;

fn is_small(size: usize) -> bool {
    size <= MAX_SMALL_BYTES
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_keeps_its_bytes_and_alignment_when_it_changes_allocator() {
        for align in [1, 16, 4096] {
            let mut layout = Layout::from_size_align(8, align).unwrap();
            // SAFETY: `layout` always describes `block`.
            unsafe {
                let mut block = Allocator.alloc(layout);
                for (size, byte) in [1024, 1025, 1 << 20, 1025, 1024, 3].into_iter().zip(1..) {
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
