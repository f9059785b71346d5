// Package s3 stores a kvstore archive in Amazon S3 or an S3-compatible server.
//
//	bucket, err := s3.Open("s3://backups/shop?region=eu-west-1")
//	options.Archive = &kvstore.Archive{Bucket: bucket, Keys: keys}
//
// The bucket must exist. Nodes need permission to put, get, list and delete objects. Programs that only read the
// archive need permission to get and list.
package s3

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"example.com/kvstore"
)

// maxNamesPerPage is the maximum number of object names that S3 returns in one list response.
const maxNamesPerPage = 1000

// A Bucket implements kvstore.Bucket with the objects under one prefix of an S3 bucket.
type Bucket struct {
	client       *minio.Client
	name, prefix string
	// creds is nil if the caller supplied the client through New.
	creds *credentials.Credentials
	// settingsProblem explains why Open ignored some AWS settings. It is empty if all settings were usable.
	settingsProblem string
}

var _ kvstore.Bucket = (*Bucket)(nil)

// New returns a Bucket that uses the given client, for example to supply credentials that Open does not support.
// The prefix is treated as a directory, so "shop" does not include "shop2".
func New(client *minio.Client, bucket, prefix string) *Bucket {
	prefix = strings.Trim(prefix, "/")
	if prefix != "" {
		prefix += "/"
	}
	return &Bucket{client: client, name: bucket, prefix: prefix}
}

// Put uploads an object in a single request. It sends an MD5 checksum, which all providers accept and buckets with
// Object Lock require.
func (b *Bucket) Put(ctx context.Context, name string, data []byte) error {
	_, err := b.client.PutObject(ctx, b.name, b.prefix+name, bytes.NewReader(data), int64(len(data)),
		minio.PutObjectOptions{DisableMultipart: true, SendContentMd5: true, DisableContentSha256: true})
	return b.handleRequestError(err)
}

// Get reads up to length bytes of an object, starting at offset. An interrupted response is an error, so it cannot
// be mistaken for a truncated object.
func (b *Bucket) Get(ctx context.Context, name string, offset int64, length int) ([]byte, error) {
	var options minio.GetObjectOptions
	if err := options.SetRange(offset, offset+int64(length)-1); err != nil {
		return nil, err
	}
	body, _, header, err := minio.Core{Client: b.client}.GetObject(ctx, b.name, b.prefix+name, options)
	switch {
	case isNoSuchKey(err):
		return nil, b.handleRequestError(fmt.Errorf("%s: %w", name, fs.ErrNotExist))
	case minio.ToErrorResponse(err).StatusCode == http.StatusRequestedRangeNotSatisfiable:
		return nil, nil
	case err != nil:
		return nil, b.handleRequestError(err)
	}
	defer body.Close()
	data := bytes.NewBuffer(make([]byte, 0, length+bytes.MinRead))
	if _, err := data.ReadFrom(io.LimitReader(body, int64(length))); err != nil {
		return nil, b.handleRequestError(err)
	}
	if offset > 0 && data.Len() > 0 && header.Get("Content-Range") == "" {
		return nil, b.handleRequestError(fmt.Errorf("the server ignores the range of a request for %s", name))
	}
	return data.Bytes(), nil
}

// List returns up to 1,000 object names that sort after the given name.
func (b *Bucket) List(ctx context.Context, after string) (names []string, err error) {
	options := minio.ListObjectsOptions{Prefix: b.prefix, Recursive: true, MaxKeys: maxNamesPerPage}
	if after != "" {
		options.StartAfter = b.prefix + after
	}
	for object := range b.client.ListObjectsIter(ctx, b.name, options) {
		if object.Err != nil {
			return nil, b.handleRequestError(object.Err)
		}
		if name := strings.TrimPrefix(object.Key, b.prefix); name > after {
			// Requiring name > after also skips the folder marker that web consoles create, whose name is empty
			// here.
			names = append(names, name)
		}
		if len(names) == maxNamesPerPage {
			break
		}
	}
	if names == nil && after == "" && ctx.Err() == nil {
		return nil, b.verifyListingIsFromS3()
	}
	// Return the context's error, because minio-go ends a canceled listing without reporting an error.
	return names, ctx.Err()
}

// verifyListingIsFromS3 checks that an empty listing really came from S3, because minio-go parses any XML or HTML page as an
// empty list. A real listing contains the bucket's name. The check cannot be canceled, because ListObjectsV2, the
// only call that exposes that name, takes no context.
func (b *Bucket) verifyListingIsFromS3() error {
	list, err := minio.Core{Client: b.client}.ListObjectsV2(b.name, b.prefix, "", "", "", 1)
	if err == nil && list.Name == "" {
		err = errors.New("the answer is no list of this bucket; check the endpoint")
	}
	return b.handleRequestError(err)
}

// Delete removes an object. A missing object is not an error.
func (b *Bucket) Delete(ctx context.Context, name string) error {
	err := b.client.RemoveObject(ctx, b.name, b.prefix+name, minio.RemoveObjectOptions{})
	if isNoSuchKey(err) {
		return nil
	}
	return b.handleRequestError(err)
}

// isNoSuchKey reports whether err is S3's response for a missing object.
func isNoSuchKey(err error) bool {
	return minio.ToErrorResponse(err).Code == minio.NoSuchKey && !isNonS3NotFound(err)
}

// isNonS3NotFound reports whether err is a 404 without an S3 error body, as a proxy may send when its backend is
// down. minio-go wrongly reports such a response as a missing object or bucket.
func isNonS3NotFound(err error) bool {
	refusal := minio.ToErrorResponse(err)
	return refusal.StatusCode == http.StatusNotFound && refusal.XMLName.Local == ""
}

// handleRequestError adds the bucket's address to a request's error. If the server reports expired credentials,
// handleError also makes the next request renew them, because they may still look valid to a local clock that is
// behind.
func (b *Bucket) handleRequestError(err error) error {
	if err == nil {
		return nil
	}
	if b.creds != nil && minio.ToErrorResponse(err).Code == "ExpiredToken" {
		b.creds.Expire()
	}
	if isNonS3NotFound(err) {
		err = errors.New("the answer is a 404 that does not come from S3; check the endpoint, and any proxy in front of it")
	}
	if b.settingsProblem != "" {
		err = fmt.Errorf("%w (some AWS settings are ignored: %s)", err, b.settingsProblem)
	}
	return fmt.Errorf("s3://%s/%s at %s: %w", b.name, b.prefix, b.client.EndpointURL().Host, err)
}
