//! CPU cache prefetching.
//!
//! Most of the memory that a request touches has been evicted from the CPU caches since its last use, or was written by
//! another core. Each cache miss costs as much as hundreds of instructions. Code that processes a batch therefore
//! prefetches the data of later items, so that the misses overlap with each other and with useful work.
//!
//! Without prefetching, a range request that lists many keys needs about 1.3 times as much CPU time. Prefetching saves
//! less for writes: the gain is only measurable when combined with the RELRO linker flag in `.cargo/config.toml`.
//!
//! Prefetching is only a hint. It never changes a result or causes a disk read, and it does nothing on architectures
//! other than x86-64 and AArch64.

/// The size of a CPU cache line.
const CACHE_LINE_BYTES: usize = 64;
/// At most this many bytes of a value are prefetched. The hardware prefetcher takes over for the rest.
pub const MAX_PREFETCH_BYTES: usize = 2 << 10;

/// Prefetches the memory that `value` occupies. Pointers inside the value are not followed.
#[inline]
pub fn prefetch<T: ?Sized>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    let end = start.wrapping_add(size_of_val(value).min(MAX_PREFETCH_BYTES));
    let mut line = start.wrapping_sub(start.addr() % CACHE_LINE_BYTES);
    while line < end {
        prefetch_line(line);
        line = line.wrapping_add(CACHE_LINE_BYTES);
    }
}

#[cfg(target_arch = "x86_64")]
#[inline]
fn prefetch_line(line: *const u8) {
    use std::arch::x86_64::{_MM_HINT_T1, _mm_prefetch};
    // SAFETY: every x86-64 CPU has this instruction, and it accepts any address without faulting.
    unsafe { _mm_prefetch::<_MM_HINT_T1>(line.cast()) }
}

#[cfg(target_arch = "aarch64")]
#[inline]
fn prefetch_line(line: *const u8) {
    // SAFETY: every AArch64 CPU has this instruction, and it accepts any address without faulting.
    unsafe {
        std::arch::asm!("prfm pldl2keep, [{}]", in(reg) line, options(nostack, readonly, preserves_flags))
    }
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn prefetch_line(_: *const u8) {}

/// Iterates over `items` while prefetching ahead. When item `i` is yielded, `prefetch_item` is called for item
/// `i + distance`. The first `distance` items are prefetched at the start.
#[inline]
pub fn ahead<T>(items: &[T], distance: usize, mut prefetch_item: impl FnMut(&T)) -> impl Iterator<Item = &T> {
    items.iter().take(distance).for_each(&mut prefetch_item);
    let mut later = items.iter().skip(distance);
    items.iter().inspect(move |_| later.next().into_iter().for_each(&mut prefetch_item))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn each_item_is_prefetched_once_and_early() {
        let steps = |items: &[char], distance| {
            let steps = RefCell::new(String::new());
            for item in ahead(items, distance, |item| steps.borrow_mut().push(item.to_ascii_uppercase())) {
                steps.borrow_mut().push(*item);
            }
            steps.into_inner()
        };
        assert_eq!(steps(&['a', 'b', 'c', 'd'], 2), "ABCaDbcd");
        assert_eq!(steps(&['a', 'b'], 5), "ABab");
        assert_eq!(steps(&['a', 'b'], 0), "AaBb");
        assert_eq!(steps(&[], 2), "");
    }
}
