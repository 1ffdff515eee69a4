//! Proves an AWS identity to Google with a signed `GetCallerIdentity` request, which Google sends.

use super::client::{TokenRequest, failure};
use super::file::ExternalAccount;
use crate::format::hex;
use crate::store::StoreOptions;
use crate::store::s3::region;
use http::{HeaderValue, Method};
use jiff::Timestamp;
use object_store::Result;
use object_store::aws::AwsCredential;
use object_store::client::HttpClient;
use reqwest::Url;
use ring::{digest, hmac};
use serde::Deserialize;
use serde_json::json;

/// The URL of the request, unless the credential file has one.
fn verification_url(region: &str) -> String {
    format!("https://{}?Action=GetCallerIdentity&Version=2011-06-15", region::host("sts", region))
}

/// The instance metadata service, at the URLs in the credential file.
struct Metadata<'a> {
    client: &'a HttpClient,
    /// The IMDSv2 session token.
    session: Option<String>,
}

impl Metadata<'_> {
    async fn get(&self, url: &str) -> Result<String> {
        let headers = self.session.iter().map(|it| ("x-aws-ec2-metadata-token", it.trim()));
        let request = TokenRequest {
            url,
            headers: headers.collect(),
            is_host_local: true,
            ..TokenRequest::default()
        };
        Ok(request.send(self.client).await?.trim().to_owned())
    }

    async fn region(&self, url: Option<&str>) -> Result<String> {
        let url = url.ok_or_else(|| failure("the AWS region is unknown. Set AWS_REGION"))?;
        // The URL yields an availability zone, such as `us-east-1b`.
        Ok(self.get(url).await?.trim_end_matches(char::is_alphabetic).to_owned())
    }

    async fn credential(&self, url: Option<&str>) -> Result<AwsCredential> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Response {
            access_key_id: String,
            secret_access_key: String,
            token: Option<String>,
        }
        let url = url.ok_or_else(|| {
            failure(
                "no AWS credentials were found. Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            )
        })?;
        let role = self.get(url).await?;
        let body = self.get(&format!("{}/{role}", url.trim_end_matches('/'))).await?;
        let Response { access_key_id, secret_access_key, token } = serde_json::from_str(&body)
            .map_err(|_| failure("the AWS metadata service returned no credentials"))?;
        Ok(AwsCredential { key_id: access_key_id, secret_key: secret_access_key, token })
    }
}

/// Builds the subject token. The metadata service is asked only for what the environment lacks.
pub(super) async fn subject_token(
    account: &ExternalAccount,
    options: &StoreOptions,
    client: &HttpClient,
) -> Result<String> {
    let source = &account.credential_source;
    let variable = |name: &str| options.variable(name).map(str::to_owned);
    let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
    let keys = variable("AWS_ACCESS_KEY_ID").zip(variable("AWS_SECRET_ACCESS_KEY"));
    let mut metadata = Metadata { client, session: None };
    if let Some(url) = &source.imdsv2_session_token_url
        && (region.is_none() || keys.is_none())
    {
        let headers = vec![("x-aws-ec2-metadata-token-ttl-seconds", "300")];
        let request = TokenRequest {
            method: Method::PUT,
            url,
            headers,
            is_host_local: true,
            ..TokenRequest::default()
        };
        metadata.session = Some(request.send(client).await?);
    }
    let region = match region {
        Some(region) => region,
        None => metadata.region(source.region_url.as_deref()).await?,
    };
    let credential = match keys {
        Some((key_id, secret_key)) => {
            AwsCredential { key_id, secret_key, token: variable("AWS_SESSION_TOKEN") }
        }
        None => metadata.credential(source.url.as_deref()).await?,
    };
    let url = source.regional_cred_verification_url.as_ref();
    let url = url.map_or_else(|| verification_url(&region), |url| url.replace("{region}", &region));
    let headers = signed_headers(&url, &region, &credential, &account.audience, Timestamp::now())
        .ok_or_else(|| {
        failure("the AWS credentials, region or verification URL are invalid")
    })?;
    let headers: Vec<_> =
        headers.iter().map(|(key, value)| json!({"key": key, "value": value})).collect();
    let token = json!({"url": url, "method": "POST", "headers": headers}).to_string();
    // Not every URL decoder reads `+` as a space.
    Ok(form_urlencoded::byte_serialize(token.as_bytes()).collect::<String>().replace('+', "%20"))
}

/// The headers of the request, with its Signature Version 4. `object_store`'s signer is not used,
/// because it adds `x-amz-content-sha256`, which Google does not document as accepted.
fn signed_headers(
    url: &str,
    region: &str,
    credential: &AwsCredential,
    audience: &str,
    now: Timestamp,
) -> Option<Vec<(&'static str, String)>> {
    let url = Url::parse(url).ok()?;
    let time = now.strftime("%Y%m%dT%H%M%SZ").to_string();
    // Sorted by name, as the signature requires.
    let mut headers = vec![("host", url.authority().to_owned()), ("x-amz-date", time.clone())];
    headers.extend(credential.token.clone().map(|token| ("x-amz-security-token", token)));
    headers.push(("x-goog-cloud-target-resource", audience.to_owned()));
    let names = headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
    let lines: Vec<_> = headers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
    let mut query: Vec<_> = url.query().unwrap_or_default().split('&').collect();
    query.sort_unstable();

    let hash = |text: &str| hex(digest::digest(&digest::SHA256, text.as_bytes()).as_ref());
    let request = ["POST", url.path(), &query.join("&"), &lines.concat(), &names, &hash("")];
    let scope = format!("{}/{region}/sts/aws4_request", now.strftime("%Y%m%d"));
    let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", hash(&request.join("\n")));
    let secret = format!("AWS4{}", credential.secret_key).into_bytes();
    let signature = scope.split('/').chain([text.as_str()]).fold(secret, |key, part| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec()
    });
    let (id, signature) = (&credential.key_id, hex(&signature));
    let authorization = format!(
        "AWS4-HMAC-SHA256 Credential={id}/{scope}, SignedHeaders={names}, Signature={signature}"
    );
    headers.push(("Authorization", authorization));
    headers.iter().all(|(_, value)| HeaderValue::from_str(value).is_ok()).then_some(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected value was computed with the Python package google-auth.
    #[test]
    fn signature_equals_that_of_googles_client() {
        let (key_id, secret_key) = ("ID".to_owned(), "secret".to_owned());
        let credential = AwsCredential { key_id, secret_key, token: Some("session".to_owned()) };
        let url = verification_url("eu-west-1");
        let now = "2026-01-02T03:04:05Z".parse().unwrap();
        let headers = signed_headers(&url, "eu-west-1", &credential, "//iam/pool", now).unwrap();
        assert_eq!(
            headers.last().unwrap().1,
            "AWS4-HMAC-SHA256 Credential=ID/20260102/eu-west-1/sts/aws4_request, \
             SignedHeaders=host;x-amz-date;x-amz-security-token;x-goog-cloud-target-resource, \
             Signature=1f5b7c550b414e868f19a5403476571fc7fe3bffc9aee89324b0441fd7bf09a9"
        );
    }
}
