package s3

import (
	"cmp"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"os"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sts"
	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"example.com/kvstore"
)

// Open gives the bucket of a URL such as s3://BUCKET/PREFIX?endpoint=https://HOST:PORT&region=REGION. It sends no
// request, and fails only with kvstore.ErrInvalid.
//
// What the URL leaves out, and the credentials, are found as Amazon's tools find them: in the variables that begin with
// AWS_, and in the profile $AWS_PROFILE of ~/.aws/credentials and ~/.aws/config. docs/archive.md lists the sources.
// Credentials are renewed in time, and read again when one of those files changes. An instance's metadata service is
// never asked; for that, use New. A setting that cannot be used, such as a missing profile, is ignored. It is
// reported to the default slog logger, and in the error of each request that fails.
//
// An endpoint without a scheme has TLS, unless it is on loopback. If neither the URL nor a variable names the region,
// Amazon is asked for it, and other servers get the profile's or us-east-1. Amazon's dual-stack hosts are used only if
// the endpoint is one, or $AWS_USE_DUALSTACK_ENDPOINT is true.
func Open(address string) (*Bucket, error) {
	u, err := url.Parse(address)
	if err != nil || u.Scheme != "s3" || u.User != nil || u.Port() != "" || u.Fragment != "" || s3utils.CheckValidBucketName(u.Host) != nil {
		return nil, invalidf("write a bucket as s3://BUCKET/PREFIX?endpoint=https://HOST:PORT, without credentials")
	}
	query, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return nil, invalidf("the parameters of the bucket: %v", err)
	}
	for name := range query {
		if (name != "endpoint" && name != "region") || query.Get(name) == "" { // else a mistake would send the data to Amazon
			return nil, invalidf("the parameter %q of the bucket is empty or unknown; there are endpoint and region", name)
		}
	}
	settings, settingsErr := loadSettings()
	forS3, forAll := configuredEndpoints(settings, "S3")
	endpoint, err := parseEndpoint(cmp.Or(query.Get("endpoint"), forS3, forAll, "s3.amazonaws.com"))
	if err != nil {
		return nil, err
	}
	// A profile's region says little about a bucket of Amazon, which refuses requests for another region than its own.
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
		return nil, invalidf("the transport of the bucket: %v", err)
	}
	trustCABundle(transport, settings)
	client, err := minio.New(endpoint.Host, &minio.Options{
		Creds: creds, Secure: endpoint.Scheme == "https", Region: region, Transport: transport,
		MaxRetries: 1, // the archive repeats its requests itself
	})
	if err != nil {
		return nil, invalidf("the endpoint of the bucket: %v", err)
	}
	// The client's default is dual-stack hosts, which private networks may not reach.
	client.SetS3EnableDualstack(strings.Contains(endpoint.Host, ".dualstack.") || os.Getenv("AWS_USE_DUALSTACK_ENDPOINT") == "true")
	b := New(client, u.Host, u.Path)
	b.creds = creds
	if settingsErr != nil {
		b.settingsProblem = withoutSecrets(settingsErr)
		slog.Warn("s3: some AWS settings are ignored", "endpoint", endpoint.String(), "error", b.settingsProblem)
	}
	return b, nil
}

// parseEndpoint gives a URL of only a scheme and a host.
func parseEndpoint(text string) (*url.URL, error) {
	if !strings.Contains(text, "://") {
		text = "//" + text
	}
	u, err := url.Parse(text)
	if err != nil || u.Host == "" || u.User != nil || strings.Trim(u.Path, "/") != "" || (u.Scheme != "" && u.Scheme != "http" && u.Scheme != "https") {
		return nil, invalidf("write the endpoint of the bucket as https://HOST:PORT")
	}
	scheme := "https"
	if u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback() {
		scheme = "http"
	}
	return &url.URL{Scheme: cmp.Or(u.Scheme, scheme), Host: u.Host}, nil
}

// stsOptions gives what points a client at the service where roles are assumed for a bucket's endpoint. Other
// servers than Amazon's have that at their own address, unless the settings name one.
func stsOptions(settings aws.Config, bucket *url.URL, region string) func(*sts.Options) {
	address, _ := configuredEndpoints(settings, "STS")
	isAmazon := strings.HasSuffix(bucket.Hostname(), ".amazonaws.com") || strings.HasSuffix(bucket.Hostname(), ".amazonaws.com.cn")
	if address == "" && !isAmazon {
		address = bucket.String()
	}
	if complete, err := parseEndpoint(address); err == nil { // The client judges any other.
		address = complete.String()
	}
	return func(o *sts.Options) {
		o.Region = region
		o.BaseEndpoint = nil
		if address != "" { // The client refuses an address beside the options for Amazon's hosts.
			o.BaseEndpoint = &address
			o.EndpointOptions = sts.EndpointResolverOptions{}
		}
	}
}

func invalidf(format string, a ...any) error {
	return fmt.Errorf("%w: %s", kvstore.ErrInvalid, fmt.Sprintf(format, a...))
}
