//! The switch for a deliberate bug, which the simulator injects to verify that its checks detect it.

/// Holds the injected bug, if there is one. Without debug assertions [`Injected::get`] is a constant, so release builds
/// contain none of the faulty code.
#[derive(Clone, Copy, Debug)]
pub struct Injected<Bug>(Option<Bug>);

impl<Bug: Copy + PartialEq> Injected<Bug> {
    pub const NONE: Self = Self(None);

    /// # Panics
    /// Panics in a build without debug assertions.
    pub fn new(bug: Bug) -> Self {
        let injected = Self(Some(bug));
        assert!(injected.is(bug), "bugs can be injected only into a build with debug assertions");
        injected
    }

    #[inline(always)]
    pub fn get(self) -> Option<Bug> {
        if cfg!(debug_assertions) { self.0 } else { None }
    }

    #[inline(always)]
    pub fn is(self, bug: Bug) -> bool {
        self.get() == Some(bug)
    }
}
