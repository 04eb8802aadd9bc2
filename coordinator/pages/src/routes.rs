//! The site's routing table.

use crate::{
    changes, confirm, downloads, drafts, generation, layout::Page, membership, pages, predictions,
    problem::Result, request_context::RequestContext, response, signing, site::Site,
};
use actix_web::{
    HttpRequest, HttpResponse, Resource, Route, guard,
    http::{Method, StatusCode, header},
    web::{self, Data, ServiceConfig},
};

/// Registers the site on a server, as the handler for every path that the server does not handle
/// itself.
pub fn routes(service: &mut ServiceConfig, site: Data<Site>) {
    macro_rules! pages {
        ($($path:literal => $page:path,)*) => {$(
            service.service(resource($path, get_or_head().to(async |site, request| {
                with_context(site, request, async |visit| render(visit, $page(visit).await)).await
            })));
        )*};
    }
    macro_rules! visits {
        ($($route:expr, $path:literal => $handler:path,)*) => {$(
            service.service(resource($path, $route.to(async |site, request| with_context(site, request, $handler).await)));
        )*};
    }
    macro_rules! uploads {
        ($($route:expr, $path:literal => $handler:path,)*) => {$(
            service.service(resource($path, $route.to(async |site, request, body| {
                with_context(site, request, async |visit| $handler(visit, body).await).await
            })));
        )*};
    }
    service.app_data(site);
    uploads! {
        web::post(), "/do/{deed}" => signing::perform_action,
        web::post(), "/api/submit" => signing::submit,
        web::post(), "/key/{deed}" => signing::key,
        web::post(), "/jobs/plan" => drafts::plan,
        web::post(), "/jobs/start" => drafts::start,
        web::post(), "/jobs/{id}/plan-retry" => drafts::plan_retry,
        web::post(), "/jobs/{id}/retry" => drafts::retry,
        web::post(), "/jobs/{id}/predict" => predictions::predict,
        web::post(), "/jobs/{id}/generate" => generation::generate,
        web::post(), "/confirm/{deed}" => confirm::page,
        web::put(), "/drafts/{draft}" => drafts::upload,
    }
    visits! {
        web::post(), "/catalog/{id}/buy" => pages::catalog::buy,
        get_or_head(), "/jobs/{id}/result" => downloads::result,
        get_or_head(), "/jobs/{id}/tasks/{task}/{file}" => downloads::task_file,
        get_or_head(), "/predictions/{draft}" => predictions::download,
        get_or_head(), "/api/jobs/{id}/evidence" => downloads::evidence,
        get_or_head(), "/account/usage/csv" => pages::usage::csv,
    }
    pages! {
        "/" => pages::market::page,
        "/market" => pages::market::page,
        "/rent" => pages::rent::next_free,
        "/rent/{id}" => pages::rent::page,
        "/jobs" => pages::jobs::page,
        "/jobs/new" => pages::new_job::page,
        "/jobs/{id}" => pages::job::page,
        "/share" => pages::share::page,
        "/account" => pages::account::page,
        "/account/statement" => pages::statement::page,
        "/account/members" => pages::members::page,
        "/account/usage" => pages::usage::page,
        "/account/storage" => pages::storage::page,
        "/sign-in" => pages::sign_in::page,
        "/accounts/{id}" => pages::account::public_page,
        "/network" => pages::network::page,
        "/machines" => pages::machines::page,
        "/machines/{id}" => pages::machine::page,
        "/pools" => pages::pools::page,
        "/pools/{name}" => pages::pools::detail_page,
        "/catalog" => pages::catalog::page,
        "/catalog/{id}" => pages::catalog::detail_page,
        "/drilling" => pages::drilling::page,
        "/power" => pages::power::page,
        "/power/{id}" => pages::power::detail_page,
        "/blocks" => pages::blocks::page,
        "/economy" => pages::economy::page,
        "/check" => pages::check::page,
    }
    service.service(resource("/changes", get_or_head().to(changes::feed)));
    service.service(resource("/static/{file:.*}", get_or_head().to(response::asset)));
    service.default_service(web::to(fallback));
}

fn get_or_head() -> Route {
    web::route().guard(guard::Any(guard::Get()).or(guard::Head()))
}

fn resource(path: &str, route: Route) -> Resource {
    web::resource(path).route(route).default_service(web::to(wrong_method))
}

async fn with_context(
    site: Data<Site>,
    request: HttpRequest,
    handler: impl AsyncFnOnce(&RequestContext) -> Result<HttpResponse>,
) -> HttpResponse {
    match RequestContext::load(site, request.clone()).await {
        Ok(context) if context.is_excluded() && !membership::is_open_path(request.path()) => {
            response::sign_in(&context, &pages::sign_in::form(&context))
        }
        Ok(context) => handler(&context)
            .await
            .unwrap_or_else(|problem| response::problem(&request, Some(&context), &problem)),
        Err(problem) => response::problem(&request, None, &problem),
    }
}

fn render(context: &RequestContext, page: Result<Page>) -> Result<HttpResponse> {
    Ok(response::page(context, &page?))
}

async fn fallback(request: HttpRequest) -> HttpResponse {
    if matches!(*request.method(), Method::GET | Method::HEAD) {
        return response::error_response(&request, StatusCode::NOT_FOUND, "There is no such page.");
    }
    wrong_method(request).await
}

async fn wrong_method(request: HttpRequest) -> HttpResponse {
    let (allowed, sentence) = match *request.method() {
        Method::GET | Method::HEAD => ("POST", "This URL only accepts POST requests."),
        _ => ("GET, HEAD", "This URL only accepts GET and HEAD requests."),
    };
    let mut response = response::error_response(&request, StatusCode::METHOD_NOT_ALLOWED, sentence);
    response.headers_mut().insert(header::ALLOW, header::HeaderValue::from_static(allowed));
    response
}
