//! Telling the processor what will be needed soon.
//!
//! Most of what a request touches has left the caches since it was used last, or was written on another core, and each
//! such place costs as much as hundreds of instructions. Who has a row of things to do asks for the memory of the later
//! ones first: then the processor waits for many at a time, and beside its work. All this is a hint: it changes no
//! result, reads nothing from a disk, and does nothing on processors that are not known here.

/// What the processor fetches at once.
const LINE_BYTES: usize = 64;
/// Of more only the beginning is asked for: behind that the processor goes on by itself.
const MOST_BYTES: usize = 2 << 10;

/// Asks for the memory of `value` itself, not of what it points to.
#[inline]
pub fn prefetch<T: ?Sized>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    let end = start.wrapping_add(size_of_val(value).min(MOST_BYTES));
    let mut line = start.wrapping_sub(start.addr() % LINE_BYTES);
    while line < end {
        prefetch_line(line);
        line = line.wrapping_add(LINE_BYTES);
    }
}

#[cfg(target_arch = "x86_64")]
#[inline]
fn prefetch_line(line: *const u8) {
    use std::arch::x86_64::{_MM_HINT_T1, _mm_prefetch};
    // SAFETY: every such processor has the instruction, which takes any address.
    unsafe { _mm_prefetch::<_MM_HINT_T1>(line.cast()) }
}

#[cfg(target_arch = "aarch64")]
#[inline]
fn prefetch_line(line: *const u8) {
    // SAFETY: every such processor has the instruction, which takes any address.
    unsafe {
        std::arch::asm!("prfm pldl2keep, [{}]", in(reg) line, options(nostack, readonly, preserves_flags))
    }
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn prefetch_line(_: *const u8) {}

/// The items of a row, each when `ask` has been called for it and for the `distance` behind it.
#[inline]
pub fn ahead<T>(items: &[T], distance: usize, mut ask: impl FnMut(&T)) -> impl Iterator<Item = &T> {
    items.iter().take(distance).for_each(&mut ask);
    let mut later = items.iter().skip(distance);
    items.iter().inspect(move |_| later.next().into_iter().for_each(&mut ask))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn each_item_is_asked_for_once_and_early() {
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
