//! Implements an `#[async_trait]` trait at a fraction of that attribute's compile time.
//!
//! The attribute gives each method bounds such as `'life0: 'async_trait`. Under those, rustc does
//! not reuse its proofs that a future is `Send`, and walks every type of a node again for each
//! method. The signatures are public and must stay, so [`async_impl!`] moves each body into a
//! function without bounds. Private traits return a `BoxFuture` instead, and need no macro.

/// Takes the place of `#[async_trait]` on an `impl` block.
///
/// Each async method takes `&self`, up to three more references, and any number of owned values.
macro_rules! async_impl {
    (impl $contract:ident for $owner:ident { $($methods:tt)* }) => {
        impl $contract for $owner {
            async_impl!(@methods $owner $($methods)*);
        }
    };

    (@methods $owner:ident) => {};
    (@methods $owner:ident
        $(#[$attribute:meta])*
        async fn $name:ident(&$this:ident $(, $($inputs:tt)*)?) $(-> $output:ty)? $body:block
        $($rest:tt)*
    ) => {
        async_impl!(
            @inputs { $owner $(#[$attribute])* $name $this [$($output)?] $body }
            ['first 'second 'third] [] [] $($($inputs)*)?
        );
        async_impl!(@methods $owner $($rest)*);
    };
    (@methods $owner:ident
        $(#[$attribute:meta])* fn $name:ident $inputs:tt $(-> $output:ty)? $body:block
        $($rest:tt)*
    ) => {
        $(#[$attribute])* fn $name $inputs $(-> $output)? $body
        async_impl!(@methods $owner $($rest)*);
    };

    // The three lists are the unused lifetimes, the used ones, and the inputs read so far. Each
    // input has one type for the trait's signature, and one for the function with the body.
    (@inputs $method:tt [$next:lifetime $($unused:tt)*] [$($used:tt)*] [$($read:tt)*]
        $input:ident: &$target:ty $(, $($rest:tt)*)?
    ) => {
        async_impl!(
            @inputs $method [$($unused)*] [$($used)* $next]
            [$($read)* ($input, &$next $target, &'a $target)] $($($rest)*)?
        );
    };
    (@inputs $method:tt $unused:tt $used:tt [$($read:tt)*]
        $input:ident: $owned:ty $(, $($rest:tt)*)?
    ) => {
        async_impl!(
            @inputs $method $unused $used [$($read)* ($input, $owned, $owned)] $($($rest)*)?
        );
    };
    (@inputs
        { $owner:ident $(#[$attribute:meta])* $name:ident $this:ident $output:tt $body:block }
        $unused:tt [$($used:lifetime)*] [$(($input:ident, $outer:ty, $inner:ty))*]
    ) => {
        $(#[$attribute])*
        fn $name<'this: 'future, $($used: 'future,)* 'future>(
            &'this self,
            $($input: $outer),*
        ) -> async_impl!(@future 'future $output) {
            trait Body {
                fn boxed<'a>(&'a self, $($input: $inner),*) -> async_impl!(@future 'a $output);
            }
            impl Body for $owner {
                fn boxed<'a>(&'a $this, $($input: $inner),*) -> async_impl!(@future 'a $output) {
                    Box::pin(async move $body)
                }
            }
            Body::boxed(self, $($input),*)
        }
    };

    (@future $life:lifetime []) => { futures_util::future::BoxFuture<$life, ()> };
    (@future $life:lifetime [$output:ty]) => { futures_util::future::BoxFuture<$life, $output> };
}

pub(super) use async_impl;
