package s3

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"example.com/kvstore/internal/base/errs"
)

// maxNamesPerPage is the maximum number of object names that S3 returns in one list response.
const maxNamesPerPage = 1000

// List returns a page of the object names that sort after the given name. It fails rather than skip names if the
// server does not sort them.
func (b *Bucket) List(ctx context.Context, after string) ([]string, error) {
	if err := b.checkCallersClient(); err != nil {
		return nil, b.handleRequestError(err)
	}
	names, err := b.list(ctx, after)
	return names, b.handleRequestError(err)
}

func (b *Bucket) list(ctx context.Context, after string) ([]string, error) {
	startAfter := ""
	if after != "" {
		startAfter = b.prefix + after
	}
	for token := ""; ; {
		page, err := b.listPage(ctx, b.prefix, startAfter, token)
		if err != nil {
			return nil, err
		}
		names := b.namesIn(page)
		startsEarly := slices.ContainsFunc(names, func(name string) bool { return name < after })
		if startsEarly || (page.IsTruncated && !slices.IsSorted(names)) {
			return b.listFromStart(ctx, after)
		}
		names = namesAfter(names, after)
		if len(names) > 0 || !page.IsTruncated {
			return names, nil
		}
		token = page.NextContinuationToken
	}
}

// listFromStart lists the whole bucket with continuation tokens alone, which work in any order. That tells a server
// that merely ignores the start of a listing from one that does not sort.
func (b *Bucket) listFromStart(ctx context.Context, after string) ([]string, error) {
	var names []string
	for token, hasMore := "", true; hasMore; {
		page, err := b.listPage(ctx, b.prefix, "", token)
		if err != nil {
			return nil, err
		}
		names = append(names, b.namesIn(page)...)
		token = page.NextContinuationToken
		hasMore = page.IsTruncated
	}
	if !slices.IsSorted(names) {
		return nil, &errs.UnsortedListing{Names: names}
	}
	return namesAfter(names, after), nil
}

// namesIn returns the names in a page, without the prefix.
func (b *Bucket) namesIn(page minio.ListBucketV2Result) (names []string) {
	for _, object := range page.Contents {
		// The folder marker that web consoles create has an empty name here.
		if name := strings.TrimPrefix(object.Key, b.prefix); name != "" {
			names = append(names, name)
		}
	}
	return names
}

func namesAfter(names []string, after string) []string {
	return slices.DeleteFunc(names, func(name string) bool { return name <= after })
}

// listPage requests one page of a listing. minio-go parses any XML or HTML page as an empty list, but a real one
// contains the bucket's name. ListObjectsV2 is the only call that exposes that name.
func (b *Bucket) listPage(ctx context.Context, prefix, startAfter, token string) (page minio.ListBucketV2Result, err error) {
	request := func(region string) error {
		client, err := b.clientBoundTo(ctx, region)
		if err != nil {
			return err
		}
		page, err = minio.Core{Client: client}.ListObjectsV2(b.name, prefix, startAfter, token, "", maxNamesPerPage)
		return err
	}
	region, err := b.client.GetBucketLocation(ctx, b.name)
	if err != nil {
		return page, err
	}
	err = request(region)
	if named := minio.ToErrorResponse(err).Region; named != "" && named != region {
		// Without permission to ask for the region, the client has guessed it, and only a refusal corrects that.
		err = request(named)
	}
	if err == nil && page.Name == "" && len(page.Contents) == 0 {
		err = errors.New("the response is not a listing of this bucket; check the endpoint, and any proxy in front of it")
	}
	return page, err
}

// clientBoundTo returns a client with the address, credentials and connections of b.client, whose requests end with
// ctx. ListObjectsV2 takes no context, so nothing else would end a response that stalls.
func (b *Bucket) clientBoundTo(ctx context.Context, region string) (*minio.Client, error) {
	endpoint := b.client.EndpointURL()
	options := &minio.Options{
		Secure:     endpoint.Scheme == "https",
		Region:     region,
		Transport:  boundTransport{ctx, b.client.CredContext().Client.Transport},
		MaxRetries: 1,
	}
	// Presign sends no request to the bucket, but shows how b.client addresses it. Unlike GetCreds, it also renews
	// the credentials within ctx.
	address, err := b.client.Presign(ctx, http.MethodGet, b.name, "", time.Minute, nil)
	if minio.ToErrorResponse(err).Code == minio.InvalidArgument {
		// Presign refuses anonymous credentials.
		return minio.New(endpoint.Host, options)
	}
	if err != nil {
		return nil, err
	}
	options.BucketLookup = minio.BucketLookupPath
	if strings.Trim(address.Path, "/") == "" {
		options.BucketLookup = minio.BucketLookupDNS
	}
	if isSigned := address.RawQuery != ""; isSigned {
		key, err := b.client.GetCreds()
		if err != nil {
			return nil, err
		}
		options.Creds = credentials.NewStatic(key.AccessKeyID, key.SecretAccessKey, key.SessionToken, key.SignerType)
	}
	client, err := minio.New(endpoint.Host, options)
	if err != nil {
		return nil, err
	}
	client.SetS3EnableDualstack(strings.Contains(address.Host, ".dualstack."))
	return client, nil
}

// A boundTransport sends all requests with one context.
type boundTransport struct {
	ctx  context.Context
	next http.RoundTripper
}

func (t boundTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	return t.next.RoundTrip(request.WithContext(t.ctx))
}
