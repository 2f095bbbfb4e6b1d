// The tour of run.sh with the Go client of OpenAPI Generator. It is copied into the generated package; the underscore in
// this folder's name keeps it out of the module above.
package openapi

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"
)

const trigger = "go/1%"

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func body[T any](value T, _ *http.Response, err error) T {
	return must(value, err)
}

func connect(url string) *APIClient {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(os.Getenv("CA"))))
	config := NewConfiguration()
	config.Servers = ServerConfigurations{{URL: url}}
	config.HTTPClient = &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}
	return NewAPIClient(config)
}

func TestTour(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithValue(context.Background(), ContextAccessToken, os.Getenv("TOKEN")), 3*time.Minute)
	defer cancel()
	urls := strings.Split(os.Getenv("DISPATCHERS"), ",")
	client := connect(urls[0])
	waitFor := func(state string) RunFacts {
		for {
			status := body(client.RunsAPI.RunStatus(ctx, trigger).Execute())
			if string(status.Run.GetJobState()) == state && status.Status.Id == "COMPLETED" {
				return status.Run
			}
			time.Sleep(200 * time.Millisecond)
		}
	}

	uploaded := body(client.RunsAPI.JarUpload(ctx).Jarfile(must(os.Open(os.Getenv("JAR")))).Execute())
	request := NewRunRequest()
	request.SetTriggerId(trigger)
	request.SetJarId(uploaded.Filename)
	request.SetProgramArgsList([]string{"600"})
	for i, replayed := range []string{"", "true"} {
		accepted, response, err := connect(urls[i]).RunsAPI.RunSubmit(ctx).RunRequest(*request).Execute()
		if must(accepted, err).RequestId != trigger || response.Header.Get("Idempotency-Replayed") != replayed {
			t.Fatal(accepted, response.Header)
		}
	}
	run := waitFor("RUNNING")

	name, version, _ := strings.Cut(run.Program, ":")
	digest := body(client.PackagesAPI.IcpStatus(ctx, name, version).Execute()).GetDigest()
	manifest := body(client.AboutAPI.Records(ctx).Select_("/icp/manifest/" + digest).Execute()).Records[0].Value
	hash := manifest.(map[string]any)["files"].([]any)[0].(map[string]any)["hash"].(string)
	file := body(client.PackagesAPI.IcpFile(ctx, name, version, hash).Execute())
	defer os.Remove(file.Name())
	if !bytes.Equal(must(io.ReadAll(file)), must(os.ReadFile(os.Getenv("JAR")))) {
		t.Fatal("the downloaded JAR differs")
	}

	body(client.RunsAPI.JobCancel(ctx, run.Jobid).Execute())
	waitFor("CANCELED")
}
