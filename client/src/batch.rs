//! Several typed commands as one value, for pipelines and transactions.

use nuthatch_proto::resp::Frame;

use crate::command::{Command, Fallible};
use crate::error::Error;
use crate::request::Request;

/// Commands whose replies keep their shape: a [`Command`], or a tuple, array, `Vec` or `Option` of batches.
///
/// Only this crate can implement it.
pub trait Batch {
    /// The replies.
    type Output;

    #[doc(hidden)]
    fn requests(&self, requests: &mut Requests);

    #[doc(hidden)]
    fn parse(self, replies: &mut Replies) -> Result<Self::Output, Error>;
}

/// The requests of a batch, in order.
pub struct Requests(Vec<Result<Request, Error>>);

impl Requests {
    pub(crate) fn of(batch: &impl Batch) -> Vec<Result<Request, Error>> {
        let mut requests = Self(Vec::new());
        batch.requests(&mut requests);
        requests.0
    }
}

/// The results of a batch, in order.
pub struct Replies(std::vec::IntoIter<Result<Frame, Error>>);

impl Replies {
    /// `wrote` says that some write may have run, so that no error of the whole can claim otherwise.
    pub(crate) fn parse<B: Batch>(
        batch: B,
        results: Vec<Result<Frame, Error>>,
        wrote: bool,
    ) -> Result<B::Output, Error> {
        batch.parse(&mut Self(results.into_iter())).map_err(|mut error| {
            if wrote {
                error.mark_unknown();
            }
            error
        })
    }
}

impl<T> Batch for Command<T> {
    type Output = T;

    fn requests(&self, requests: &mut Requests) {
        let mut request = self.request.clone();
        if let Ok(request) = &mut request {
            // A script that is sent again after NOSCRIPT would run out of order.
            request.inline_script();
        }
        requests.0.push(request);
    }

    fn parse(self, replies: &mut Replies) -> Result<T, Error> {
        replies
            .0
            .next()
            .ok_or_else(|| Error::unexpected("as long as the list of commands"))?
            .and_then(self.parse)
    }
}

impl<T> Batch for Fallible<T> {
    type Output = Result<T, Error>;

    fn requests(&self, requests: &mut Requests) {
        self.0.requests(requests);
    }

    fn parse(self, replies: &mut Replies) -> Result<Self::Output, Error> {
        Ok(Batch::parse(self.0, replies))
    }
}

impl<B: Batch> Batch for Vec<B> {
    type Output = Vec<B::Output>;

    fn requests(&self, requests: &mut Requests) {
        self.iter().for_each(|part| part.requests(requests));
    }

    fn parse(self, replies: &mut Replies) -> Result<Self::Output, Error> {
        self.into_iter().map(|part| part.parse(replies)).collect()
    }
}

impl<B: Batch, const N: usize> Batch for [B; N] {
    type Output = [B::Output; N];

    fn requests(&self, requests: &mut Requests) {
        self.iter().for_each(|part| part.requests(requests));
    }

    fn parse(self, replies: &mut Replies) -> Result<Self::Output, Error> {
        Vec::from(self)
            .parse(replies)?
            .try_into()
            .map_err(|_| Error::unexpected("as long as the list of commands"))
    }
}

impl<B: Batch> Batch for Option<B> {
    type Output = Option<B::Output>;

    fn requests(&self, requests: &mut Requests) {
        self.iter().for_each(|part| part.requests(requests));
    }

    fn parse(self, replies: &mut Replies) -> Result<Self::Output, Error> {
        self.map(|part| part.parse(replies)).transpose()
    }
}

macro_rules! tuples {
    () => {};
    ($first:ident $first_part:ident $(, $type:ident $part:ident)*) => {
        impl<$first: Batch, $($type: Batch),*> Batch for ($first, $($type),*) {
            type Output = ($first::Output, $($type::Output),*);

            fn requests(&self, requests: &mut Requests) {
                let ($first_part, $($part),*) = self;
                $first_part.requests(requests);
                $($part.requests(requests);)*
            }

            fn parse(self, replies: &mut Replies) -> Result<Self::Output, Error> {
                let ($first_part, $($part),*) = self;
                Ok(($first_part.parse(replies)?, $($part.parse(replies)?),*))
            }
        }

        tuples!($($type $part),*);
    };
}

tuples!(A a, B b, C c, D d, E e, F f, G g, H h, I i, J j, K k, L l);
