# A game whose processes are the cluster, on ECS with Fargate: a template for CloudFormation.
#   aws secretsmanager create-secret --name game-url --secret-string "$(quorate keygen --url fleet.game.internal)"
#   aws cloudformation deploy --template-file deploy/ecs.yaml --stack-name game --capabilities CAPABILITY_IAM \
#     --parameter-overrides Image=... UrlSecret=ARN Vpc=... Subnets=...
# It opens no public port. docs/deploying.md says how players reach the tasks.
AWSTemplateFormatVersion: "2010-09-09"
Parameters:
  Image: { Type: String, Description: "Your game, or the image of deploy/game/Containerfile" }
  UrlSecret: { Type: String, Description: The ARN of the secret that holds QUORATE_URL }
  Vpc: { Type: "AWS::EC2::VPC::Id" }
  Subnets: { Type: "List<AWS::EC2::Subnet::Id>", Description: "In three zones, with a route to the registry, the secrets and the logs" }
Resources:
  Namespace:
    Type: AWS::ServiceDiscovery::PrivateDnsNamespace
    Properties: { Name: game.internal, Vpc: !Ref Vpc }
  # The host of the URL: fleet.game.internal.
  FleetName:
    Type: AWS::ServiceDiscovery::Service
    Properties:
      Name: fleet
      NamespaceId: !Ref Namespace
      DnsConfig: { RoutingPolicy: MULTIVALUE, DnsRecords: [{ Type: A, TTL: 5 }] }
  Group:
    Type: AWS::EC2::SecurityGroup
    Properties: { GroupDescription: The tasks of the game, VpcId: !Ref Vpc }
  BetweenTasks:
    Type: AWS::EC2::SecurityGroupIngress
    Properties: { GroupId: !Ref Group, SourceSecurityGroupId: !Ref Group, IpProtocol: udp, FromPort: 7370, ToPort: 7372 }
  Logs:
    Type: AWS::Logs::LogGroup
    Properties: { RetentionInDays: 14 }
  Role:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement: [{ Effect: Allow, Action: "sts:AssumeRole", Principal: { Service: ecs-tasks.amazonaws.com } }]
      ManagedPolicyArns: [!Sub "arn:${AWS::Partition}:iam::aws:policy/service-role/AmazonECSTaskExecutionRolePolicy"]
      Policies:
        - PolicyName: url
          PolicyDocument:
            Version: "2012-10-17"
            Statement: [{ Effect: Allow, Action: "secretsmanager:GetSecretValue", Resource: !Ref UrlSecret }]
  Task:
    Type: AWS::ECS::TaskDefinition
    Properties:
      RequiresCompatibilities: [FARGATE]
      # Each task gets an address of its own, which A records need.
      NetworkMode: awsvpc
      Cpu: "512"
      Memory: "1024"
      ExecutionRoleArn: !GetAtt Role.Arn
      ContainerDefinitions:
        # No health check: DNS should list a task before it is ready, because it gets ready only by meeting the others.
        - Name: game
          Image: !Ref Image
          Secrets: [{ Name: QUORATE_URL, ValueFrom: !Ref UrlSecret }]
          StopTimeout: 120
          LogConfiguration:
            LogDriver: awslogs
            Options: { awslogs-group: !Ref Logs, awslogs-region: !Ref "AWS::Region", awslogs-stream-prefix: game }
  Cluster:
    Type: AWS::ECS::Cluster
  Service:
    Type: AWS::ECS::Service
    Properties:
      Cluster: !Ref Cluster
      TaskDefinition: !Ref Task
      LaunchType: FARGATE
      DesiredCount: 3
      # Old tasks stop when new ones run, whether or not those have joined. So only a third is replaced at a time.
      DeploymentConfiguration: { MinimumHealthyPercent: 100, MaximumPercent: 134 }
      NetworkConfiguration:
        AwsvpcConfiguration: { Subnets: !Ref Subnets, SecurityGroups: [!Ref Group] }
      ServiceRegistries: [{ RegistryArn: !GetAtt FleetName.Arn }]
