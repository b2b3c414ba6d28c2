//! Maps errors to HTTP responses.

use axum::{
    Json,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use pooldeck_client::STANDBY_HEADER;
use pooldeck_model::{Diagnostic, ErrorKind};
use pooldeck_state::store::StoreError;

use crate::json::ErrorsJson;

pub type ApiResult<T> = Result<T, ApiError>;

/// An error response: its HTTP status and the error for its JSON body.
#[derive(Debug)]
pub struct ApiError {
    pub status: StatusCode,
    pub error: Diagnostic,
    /// Adds [`STANDBY_HEADER`], which tells the client that nothing was done and that it should try
    /// another captain.
    is_standby: bool,
}

impl ApiError {
    pub const fn new(status: StatusCode, error: Diagnostic) -> Self {
        Self {
            status,
            error,
            is_standby: false,
        }
    }

    /// Returns a 503 with [`STANDBY_HEADER`], for when this process cannot serve any request.
    pub fn standby(error: impl Into<Diagnostic>) -> Self {
        let error = Diagnostic {
            kind: ErrorKind::Unavailable,
            ..error.into()
        };
        Self {
            is_standby: true,
            ..Self::from(error)
        }
    }

    /// Converts a rejection by the planner or the captain. `Unavailable` becomes 409 instead of
    /// 503, because an unreachable pool or server is not a failure of the API.
    pub fn refused(error: Diagnostic) -> Self {
        match error.kind {
            ErrorKind::Unavailable => Self::new(StatusCode::CONFLICT, error),
            _ => error.into(),
        }
    }

    /// Returns a 404, for an object that does not exist or that the token may not see.
    pub fn not_found(noun: &str, name: impl std::fmt::Display) -> Self {
        Diagnostic::new(ErrorKind::NotFound, format!("{noun} \"{name}\" not found")).into()
    }
}

impl From<Diagnostic> for ApiError {
    fn from(error: Diagnostic) -> Self {
        let status = match error.kind {
            ErrorKind::InvalidInput => StatusCode::BAD_REQUEST,
            ErrorKind::PermissionDenied => StatusCode::FORBIDDEN,
            ErrorKind::NotFound => StatusCode::NOT_FOUND,
            ErrorKind::Conflict
            | ErrorKind::FailedPrecondition
            | ErrorKind::Cancelled
            | ErrorKind::StepFailed
            | ErrorKind::InProgress => StatusCode::CONFLICT,
            ErrorKind::Unavailable | ErrorKind::Timeout | ErrorKind::Store => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            ErrorKind::Io | ErrorKind::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error)
    }
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        Diagnostic::from(error).into()
    }
}

impl From<serde_json::Error> for ApiError {
    fn from(error: serde_json::Error) -> Self {
        let failed = Diagnostic::new(ErrorKind::Internal, "failed to encode the response");
        failed.with_cause(error).into()
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let errors = vec![self.error];
        let mut response = (self.status, Json(ErrorsJson { errors })).into_response();

        let headers = response.headers_mut();
        if self.status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if self.is_standby {
            headers.insert(STANDBY_HEADER, HeaderValue::from_static("true"));
        }
        response
    }
}
