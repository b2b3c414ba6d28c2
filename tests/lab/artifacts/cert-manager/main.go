// Runs cert-manager's controller, webhook or cainjector, according to the name under which it is started.
//
// Upstream's main packages are nested modules without releases, so this file replaces them. It starts the components
// of the released module with the flags that the Helm chart passes. The controller has only the self-signed issuer,
// because the other issuers would need the SDKs of several clouds.
package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/pflag"
	"golang.org/x/sync/errgroup"
	apiextensions "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	"k8s.io/apimachinery/pkg/runtime"
	kubernetes "k8s.io/client-go/kubernetes/scheme"
	apiregistration "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	metrics "sigs.k8s.io/controller-runtime/pkg/metrics/server"

	"github.com/cert-manager/cert-manager/internal/webhook"
	certmanager "github.com/cert-manager/cert-manager/pkg/apis/certmanager/v1"
	"github.com/cert-manager/cert-manager/pkg/controller"
	"github.com/cert-manager/cert-manager/pkg/controller/cainjector"
	"github.com/cert-manager/cert-manager/pkg/healthz"
	"github.com/cert-manager/cert-manager/pkg/logs"
	"github.com/cert-manager/cert-manager/pkg/util"
	"github.com/cert-manager/cert-manager/pkg/webhook/options"

	// These register themselves.
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificaterequests/approver"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificaterequests/selfsigned"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/issuing"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/keymanager"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/readiness"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/requestmanager"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/revisionmanager"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/trigger"
	_ "github.com/cert-manager/cert-manager/pkg/controller/issuers"
	_ "github.com/cert-manager/cert-manager/pkg/issuer/selfsigned"
)

// Upstream's defaults.
const (
	workers        = 5
	metricsAddress = ":9402"
	healthzAddress = ":9403"
	leaseDuration  = 60 * time.Second
	renewDeadline  = 40 * time.Second
	retryPeriod    = 15 * time.Second
)

func main() {
	logs.InitLogs()
	ctrl.SetLogger(logs.Log)
	pflag.CommandLine.ParseErrorsAllowlist.UnknownFlags = true

	components := map[string]func(context.Context) error{
		"controller": runController,
		"webhook":    runWebhook,
		"cainjector": runInjector,
	}
	if err := components[filepath.Base(os.Args[0])](ctrl.SetupSignalHandler()); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func runWebhook(ctx context.Context) error {
	configuration, err := options.NewWebhookConfiguration()
	if err != nil {
		return err
	}
	options.AddConfigFlags(pflag.CommandLine, configuration)
	pflag.Parse()

	server, err := webhook.NewCertManagerWebhookServer(logs.Log, *configuration)
	if err != nil {
		return err
	}
	return server.Run(ctx)
}

// newManager returns a manager that starts its tasks once it holds the Lease of this name.
func newManager(lease string) (manager.Manager, error) {
	namespace := pflag.String("leader-election-namespace", "kube-system", "namespace of the Lease")
	pflag.Parse()

	scheme := runtime.NewScheme()
	types := runtime.NewSchemeBuilder(kubernetes.AddToScheme, certmanager.AddToScheme, apiextensions.AddToScheme, apiregistration.AddToScheme)
	if err := types.AddToScheme(scheme); err != nil {
		return nil, err
	}

	// The user agent also names the field manager of server-side apply.
	config := util.RestConfigWithUserAgent(ctrl.GetConfigOrDie(), filepath.Base(os.Args[0]))
	return ctrl.NewManager(config, ctrl.Options{
		Scheme:                        scheme,
		Metrics:                       metrics.Options{BindAddress: metricsAddress},
		LeaderElection:                true,
		LeaderElectionID:              lease,
		LeaderElectionNamespace:       *namespace,
		LeaderElectionReleaseOnCancel: true,
		LeaseDuration:                 new(leaseDuration),
		RenewDeadline:                 new(renewDeadline),
		RetryPeriod:                   new(retryPeriod),
	})
}

func runInjector(ctx context.Context) error {
	tasks, err := newManager("cert-manager-cainjector-leader-election")
	if err != nil {
		return err
	}

	setup := cainjector.SetupOptions{
		EnableCertificatesDataSource: true,
		EnabledReconcilersFor: map[string]bool{
			cainjector.MutatingWebhookConfigurationName:   true,
			cainjector.ValidatingWebhookConfigurationName: true,
			cainjector.APIServiceName:                     true,
			cainjector.CustomResourceDefinitionName:       true,
		},
	}
	if err := cainjector.RegisterAllInjectors(ctx, tasks, setup); err != nil {
		return err
	}
	return tasks.Start(ctx)
}

func runController(ctx context.Context) error {
	tasks, err := newManager("cert-manager-controller")
	if err != nil {
		return err
	}
	if err := tasks.Add(manager.RunnableFunc(runControlLoops)); err != nil {
		return err
	}

	listener, err := net.Listen("tcp", healthzAddress)
	if err != nil {
		return err
	}
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return healthz.NewServer(leaseDuration).Start(ctx, listener) })
	group.Go(func() error { return tasks.Start(ctx) })
	return group.Wait()
}

func runControlLoops(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	factory, err := controller.NewContextFactory(ctx, controller.ContextOptions{})
	if err != nil {
		return err
	}
	shared, err := factory.Build()
	if err != nil {
		return err
	}

	for _, construct := range controller.Known() {
		loop, err := construct(factory)
		if err != nil {
			return err
		}
		group.Go(func() error { return loop.Run(workers, ctx) })
	}

	// Only the informers that the constructors have requested are started.
	shared.SharedInformerFactory.Start(ctx.Done())
	shared.KubeSharedInformerFactory.Start(ctx.Done())
	return group.Wait()
}
