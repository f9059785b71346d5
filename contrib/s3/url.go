package s3

import (
	"cmp"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sts"
	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"example.com/kvstore"
)

// Open returns the bucket for a URL such as s3://BUCKET/PREFIX?endpoint=https://HOST:PORT&region=REGION. It sends
// no request, and all its errors match kvstore.ErrInvalid.
//
// The parameter sse requests server-side encryption for every upload, as a bucket's policy may demand. Its values are
// AES256, aws:kms and aws:kms:dsse. With the last two, sse_kms_key_id may name the key by its ID, alias or ARN.
//
// Like the AWS tools, Open takes the credentials and any settings that the URL omits from the AWS_* environment
// variables, and from the profile $AWS_PROFILE in ~/.aws/credentials and ~/.aws/config. docs/backup.md lists the
// sources. Credentials are renewed before they expire, and reloaded when either file changes. The EC2 instance
// metadata service is never queried; to use it, pass your own client to New. An unusable setting, such as a missing
// profile, is ignored. It is reported to the default slog logger, and in the error of each failed request.
//
// The endpoint comes from the URL, $AWS_ENDPOINT_URL_S3, $AWS_ENDPOINT_URL or the profile, in that order. The region
// comes from the URL, the name of an Amazon endpoint, $AWS_REGION or $AWS_DEFAULT_REGION.
//
// An endpoint without a scheme uses TLS, unless it is a loopback address. If neither the URL nor the environment
// sets the region, Amazon S3 is asked for the bucket's region. For other servers, the region defaults to the
// profile's region or us-east-1. Amazon's dual-stack hosts are used only if the endpoint names such a host, or
// $AWS_USE_DUALSTACK_ENDPOINT is true.
//
// With $AWS_IGNORE_CONFIGURED_ENDPOINT_URLS set to true, only the URL can name an endpoint. Roles are assumed at the
// STS endpoint of the bucket's provider, unless $AWS_ENDPOINT_URL_STS is set. A credential_process runs through the
// shell. In an image without one, the command can use quotes, but not variables or pipes. On Linux, $SSL_CERT_FILE sets
// the trusted CAs for the whole process.
func Open(address string) (*Bucket, error) {
	u, err := url.Parse(address)
	if err != nil || u.Scheme != "s3" || u.User != nil || u.Port() != "" || u.Fragment != "" ||
		s3utils.CheckValidBucketName(u.Host) != nil {
		return nil, invalidf("write a bucket as s3://BUCKET/PREFIX?endpoint=https://HOST:PORT, without credentials")
	}
	query, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return nil, invalidf("bucket parameters: %v", err)
	}
	for name := range query {
		if !slices.Contains([]string{"endpoint", "region", "sse", "sse_kms_key_id"}, name) || query.Get(name) == "" {
			// Ignoring a misspelled or empty endpoint parameter would send the data to Amazon.
			return nil, invalidf("the bucket parameter %q is empty or unknown; "+
				"the parameters are endpoint, region, sse and sse_kms_key_id", name)
		}
	}
	sse, err := parseEncryption(query)
	if err != nil {
		return nil, err
	}
	settings, settingsErr := loadSettings()
	forS3, forAll := configuredEndpoints(settings, "S3")
	endpoint, err := parseEndpoint(cmp.Or(query.Get("endpoint"), forS3, forAll, "s3.amazonaws.com"))
	if err != nil {
		return nil, err
	}
	// Do not use the profile's region for Amazon S3. The bucket may be in another region, and would then reject the
	// requests.
	region := cmp.Or(query.Get("region"), s3utils.GetRegionFromURL(*endpoint), os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION"))
	regionOrDefault := cmp.Or(region, settings.Region, "us-east-1")
	if !s3utils.IsAmazonEndpoint(*endpoint) {
		region = regionOrDefault
	}
	creds, err := findCredentials(settings, stsOptions(settings, endpoint, regionOrDefault))
	if err != nil {
		return nil, err
	}
	transport, err := minio.DefaultTransport(endpoint.Scheme == "https")
	if err != nil {
		return nil, invalidf("bucket transport: %v", err)
	}
	trustCABundle(transport, settings)
	client, err := minio.New(endpoint.Host, &minio.Options{
		Creds: creds, Secure: endpoint.Scheme == "https", Region: region, Transport: answerRecorder{transport},
		// Make only one attempt, because the archiver retries failed requests itself.
		MaxRetries: 1,
	})
	if err != nil {
		return nil, invalidf("bucket endpoint: %v", err)
	}
	// minio-go uses dual-stack hosts by default, but private networks may be unable to reach them.
	client.SetS3EnableDualstack(strings.Contains(endpoint.Host, ".dualstack.") || os.Getenv("AWS_USE_DUALSTACK_ENDPOINT") == "true")
	b := New(client, u.Host, u.Path)
	b.creds = creds
	b.sse = sse
	if settingsErr != nil {
		b.settingsProblem = withoutSecrets(settingsErr)
		slog.Warn("s3: some AWS settings are ignored", "endpoint", endpoint.String(), "error", b.settingsProblem)
	}
	return b, nil
}

// parseEndpoint validates an endpoint and returns it as a URL with only a scheme and a host.
func parseEndpoint(text string) (*url.URL, error) {
	if !strings.Contains(text, "://") {
		text = "//" + text
	}
	u, err := url.Parse(text)
	if err != nil || u.Host == "" || u.User != nil || strings.Trim(u.Path, "/") != "" ||
		(u.Scheme != "" && u.Scheme != "http" && u.Scheme != "https") {
		return nil, invalidf("write the bucket's endpoint as https://HOST:PORT")
	}
	scheme := "https"
	if u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback() {
		scheme = "http"
	}
	return &url.URL{Scheme: cmp.Or(u.Scheme, scheme), Host: u.Host}, nil
}

// stsOptions returns a function that sets the region and endpoint of a client for STS, the service that issues
// credentials for roles. Unless an STS endpoint is configured, a server other than Amazon's is assumed to serve STS
// at its S3 endpoint.
func stsOptions(settings aws.Config, bucket *url.URL, region string) func(*sts.Options) {
	address, _ := configuredEndpoints(settings, "STS")
	isAmazon := strings.HasSuffix(bucket.Hostname(), ".amazonaws.com") || strings.HasSuffix(bucket.Hostname(), ".amazonaws.com.cn")
	if address == "" && !isAmazon {
		address = bucket.String()
	}
	if complete, err := parseEndpoint(address); err == nil {
		// Add the scheme if it is missing. An address that does not parse is left for the STS client to validate.
		address = complete.String()
	}
	return func(o *sts.Options) {
		o.Region = region
		o.BaseEndpoint = nil
		if address != "" {
			// Clear the FIPS and dual-stack options, which the STS client rejects together with a custom endpoint.
			o.BaseEndpoint = &address
			o.EndpointOptions = sts.EndpointResolverOptions{}
		}
	}
}

func invalidf(format string, a ...any) error {
	return fmt.Errorf("%w: %s", kvstore.ErrInvalid, fmt.Sprintf(format, a...))
}
