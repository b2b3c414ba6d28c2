//! Maps errors to HTTP responses.

use axum::{
    Json,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};

use crate::{
    cli::json::ErrorsJson,
    client::STANDBY_HEADER,
    model::{Diagnostic, ErrorKind},
    store::StoreError,
};

pub type ApiResult<T> = Result<T, ApiError>;

#[derive(Debug)]
pub struct ApiError {
    pub status: StatusCode,
    pub error: Diagnostic,
    /// Nothing was done, and the client should try another captain.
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

    /// This process cannot serve any request at the moment.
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

    /// The planner or the captain has refused a request. An unreachable pool or server is then a
    /// state of the fleet, not a failure of the API.
    pub fn refused(error: Diagnostic) -> Self {
        match error.kind {
            ErrorKind::Unavailable => Self::new(StatusCode::CONFLICT, error),
            _ => error.into(),
        }
    }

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
