//! Which address leads where.

use crate::{
    acting, answer, changes, confirm, downloads, drafts, frame::Page, pages, predictions, problem::Result, site::Site,
    visit::Visit,
};
use actix_web::{
    HttpRequest, HttpResponse, Resource, Route, guard,
    http::{Method, StatusCode, header},
    web::{self, Data, ServiceConfig},
};

/// Adds the site to a server, as the answer to every address that the server has not taken for itself.
pub fn routes(service: &mut ServiceConfig, site: Data<Site>) {
    macro_rules! pages {
        ($($path:literal => $page:path,)*) => {$(
            service.service(resource($path, reading().to(async |site, request| {
                visited(site, request, async |visit| shown(visit, $page(visit).await)).await
            })));
        )*};
    }
    macro_rules! visits {
        ($($route:expr, $path:literal => $handler:path,)*) => {$(
            service.service(resource($path, $route.to(async |site, request| visited(site, request, $handler).await)));
        )*};
    }
    macro_rules! uploads {
        ($($route:expr, $path:literal => $handler:path,)*) => {$(
            service.service(resource($path, $route.to(async |site, request, body| {
                visited(site, request, async |visit| $handler(visit, body).await).await
            })));
        )*};
    }
    service.app_data(site);
    uploads! {
        web::post(), "/do/{deed}" => acting::deed,
        web::post(), "/api/submit" => acting::submit,
        web::post(), "/key/{deed}" => acting::key,
        web::post(), "/jobs/plan" => drafts::plan,
        web::post(), "/jobs/start" => drafts::start,
        web::post(), "/jobs/{id}/retry" => drafts::retry,
        web::post(), "/jobs/{id}/predict" => predictions::make,
        web::post(), "/confirm/{deed}" => confirm::page,
        web::put(), "/drafts/{draft}" => drafts::upload,
    }
    visits! {
        reading(), "/jobs/{id}/result" => downloads::result,
        reading(), "/jobs/{id}/tasks/{task}/{file}" => downloads::task_file,
        reading(), "/predictions/{draft}" => predictions::download,
        reading(), "/api/jobs/{id}/evidence" => downloads::evidence,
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
        "/accounts/{id}" => pages::account::anybody,
        "/network" => pages::network::page,
        "/machines" => pages::machines::page,
        "/machines/{id}" => pages::machine::page,
        "/drilling" => pages::drilling::page,
        "/power" => pages::power::page,
        "/power/{id}" => pages::power::one,
        "/blocks" => pages::blocks::page,
        "/economy" => pages::economy::page,
        "/check" => pages::check::page,
    }
    service.service(resource("/changes", reading().to(changes::feed)));
    service.service(resource("/static/{file:.*}", reading().to(answer::asset)));
    service.default_service(web::to(nowhere));
}

fn reading() -> Route {
    web::route().guard(guard::Any(guard::Get()).or(guard::Head()))
}

fn resource(path: &str, route: Route) -> Resource {
    web::resource(path).route(route).default_service(web::to(wrong_method))
}

async fn visited(
    site: Data<Site>,
    request: HttpRequest,
    handler: impl AsyncFnOnce(&Visit) -> Result<HttpResponse>,
) -> HttpResponse {
    match Visit::begin(site, request.clone()).await {
        Ok(visit) => handler(&visit).await.unwrap_or_else(|problem| answer::problem(&request, Some(&visit), &problem)),
        Err(problem) => answer::problem(&request, None, &problem),
    }
}

fn shown(visit: &Visit, page: Result<Page>) -> Result<HttpResponse> {
    Ok(answer::page(visit, &page?))
}

async fn nowhere(request: HttpRequest) -> HttpResponse {
    if matches!(*request.method(), Method::GET | Method::HEAD) {
        return answer::refusal(&request, StatusCode::NOT_FOUND, "There is no such page.");
    }
    wrong_method(request).await
}

async fn wrong_method(request: HttpRequest) -> HttpResponse {
    let (allowed, sentence) = match *request.method() {
        Method::GET | Method::HEAD => ("POST", "This address only takes forms."),
        _ => ("GET, HEAD", "This address only shows."),
    };
    let mut answer = answer::refusal(&request, StatusCode::METHOD_NOT_ALLOWED, sentence);
    answer.headers_mut().insert(header::ALLOW, header::HeaderValue::from_static(allowed));
    answer
}
